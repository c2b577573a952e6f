//! The baseline of a pair: redsync's commands through the bare redis crate, without tokens,
//! deadlines or validity.

use std::sync::{Arc, Mutex, PoisonError};

use futures_util::future::join_all;
use redis::aio::MultiplexedConnection;
use redis::cluster::ClusterClient;
use redis::cluster_async::ClusterConnection;

/// The baseline: redsync's commands through one multiplexed connection for each server.
#[derive(Clone)]
pub(crate) struct Bare {
    connections: Vec<MultiplexedConnection>,
    release: Arc<str>,
}

/// A script with the same work as redsync's release script.
const RELEASE: &str = "local holder = redis.call('GET', KEYS[1])
if holder == ARGV[1] then redis.call('DEL', KEYS[1]) return 1 end
if holder then return {holder, redis.call('PTTL', KEYS[1])} end
return 0";

impl Bare {
    pub(crate) async fn connect(urls: &[String]) -> redis::RedisResult<Self> {
        let release = redis::Script::new(RELEASE);
        let mut connections = Vec::new();
        for url in urls {
            let client = redis::Client::open(format!("{url}?protocol=resp3"))?;
            let tcp = client
                .get_connection_info()
                .tcp_settings()
                .clone()
                .set_nodelay(true);
            let info = client.get_connection_info().clone().set_tcp_settings(tcp);
            // Without the crate's timer around each command, to be as fast as possible.
            let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
            let client = redis::Client::open(info)?;
            let mut connection = client
                .get_multiplexed_async_connection_with_config(&config)
                .await?;
            release.load_async(&mut connection).await?;
            connections.push(connection);
        }
        Ok(Self {
            connections,
            release: release.get_hash().into(),
        })
    }

    /// Sends one pair to all servers at once, and waits for all answers.
    pub(crate) async fn pair(&self, name: &str) -> redis::RedisResult<()> {
        let [set, release] = commands_of_pair(name, &self.release);
        self.everywhere(&set).await?;
        self.everywhere(&release).await
    }

    async fn everywhere(&self, command: &redis::Cmd) -> redis::RedisResult<()> {
        let sending = self.connections.iter().map(|connection| {
            let mut connection = connection.clone();
            async move { connection.send_packed_command(command).await }
        });
        for reply in join_all(sending).await {
            if let redis::Value::ServerError(error) = reply? {
                return Err(error.into());
            }
        }
        Ok(())
    }
}

/// The baseline on a cluster: the same commands through the redis crate's client for clusters.
#[derive(Clone)]
pub(crate) struct BareCluster {
    connection: ClusterConnection,
    release: Arc<str>,
}

impl BareCluster {
    pub(crate) async fn connect(members: &[String]) -> redis::RedisResult<Self> {
        let client = ClusterClient::new(members.to_vec())?;
        let mut connection = client.get_async_connection().await?;
        let release = redis::Script::new(RELEASE);
        release.load_async(&mut connection).await?;
        Ok(Self {
            connection,
            release: release.get_hash().into(),
        })
    }

    pub(crate) async fn pair(&self, name: &str) -> redis::RedisResult<()> {
        let mut connection = self.connection.clone();
        for command in commands_of_pair(name, &self.release) {
            command.exec_async(&mut connection).await?;
        }
        Ok(())
    }
}

/// What a blocking program would use: the redis crate's blocking connection, one for each thread and server.
#[derive(Clone)]
pub(crate) struct BareBlocking {
    threads: Arc<[Mutex<Vec<redis::Connection>>]>,
    release: Arc<str>,
}

impl BareBlocking {
    pub(crate) fn connect(urls: &[String], threads: usize) -> redis::RedisResult<Self> {
        let release = redis::Script::new(RELEASE);
        let connect = |url: &String| {
            let mut connection = redis::Client::open(url.as_str())?.get_connection()?;
            release.load(&mut connection)?;
            Ok(connection)
        };
        let of_thread = |_| {
            urls.iter()
                .map(connect)
                .collect::<Result<_, _>>()
                .map(Mutex::new)
        };
        Ok(Self {
            threads: (0..threads)
                .map(of_thread)
                .collect::<redis::RedisResult<_>>()?,
            release: release.get_hash().into(),
        })
    }

    /// Sends each command of a pair to one server after the other.
    pub(crate) fn pair(&self, thread: usize, name: &str) -> redis::RedisResult<()> {
        let mut connections = self.threads[thread]
            .lock()
            .unwrap_or_else(PoisonError::into_inner);
        for command in commands_of_pair(name, &self.release) {
            connections.iter_mut().try_for_each(|it| command.exec(it))?;
        }
        Ok(())
    }
}

fn commands_of_pair(name: &str, release_hash: &str) -> [redis::Cmd; 2] {
    // As long as redsync's tokens. The same for all tasks, because each task has its own lock name.
    let token = "0123456789abcdef0123456789abcdef01234567@bench:12345";
    let (mut set, mut release) = (redis::cmd("SET"), redis::cmd("EVALSHA"));
    set.arg(name)
        .arg(token)
        .arg("NX")
        .arg("GET")
        .arg("PX")
        .arg(8000);
    release.arg(release_hash).arg(1).arg(name).arg(token);
    [set, release]
}
