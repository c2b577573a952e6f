//! A service that streams a customer's invoices, with one export for each customer at a time.
//!
//! A response's body is sent after its handler has returned, so the handler cannot hold the lock. A task
//! holds it, and feeds the body through a channel. `recipes/README.md` says how to run this.

use std::env;
use std::error::Error;
use std::time::Duration;

use axum::Router;
use axum::body::Body;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use deadpool_postgres::{Manager, Pool, PoolError, Runtime};
use futures_util::{StreamExt, stream};
use redsync::{ErrorKind, Redsync};
use tokio::net::TcpListener;
use tokio::sync::mpsc;
use tokio_postgres::NoTls;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let seconds = |name, default| {
        let seconds = env::var(name).map_or(Ok(default), |text| text.parse());
        seconds.map(Duration::from_secs)
    };
    let locks = Redsync::builder()
        .urls(setting("REDIS_URL")?)
        .expiry(seconds("EXPIRY_SECONDS", 8)?)
        .build()?;
    let pool = Pool::builder(Manager::new(setting("DATABASE_URL")?.parse()?, NoTls))
        .max_size(4)
        .wait_timeout(Some(Duration::from_secs(10)))
        .runtime(Runtime::Tokio1)
        .build()?;
    let service = Service {
        locks,
        pool,
        wait: seconds("WAIT_SECONDS", 2)?,
        max_hold: seconds("MAX_HOLD_SECONDS", 600)?,
        max_stall: seconds("MAX_STALL_SECONDS", 30)?,
    };

    let routes = Router::new()
        .route("/customers/{customer}/invoices", get(export))
        .with_state(service);
    let listener = TcpListener::bind(setting("LISTEN")?).await?;
    println!("listens on {}", listener.local_addr()?);
    Ok(axum::serve(listener, routes).await?)
}

#[derive(Clone)]
struct Service {
    locks: Redsync,
    pool: Pool,
    wait: Duration,
    max_hold: Duration,
    /// Ends the export of a client that has stopped reading, which frees its connection.
    max_stall: Duration,
}

async fn export(
    State(service): State<Service>,
    Path(customer): Path<i64>,
) -> Result<Body, Failure> {
    let mutex = service.locks.mutex(format!("lock:export:{customer}"));
    let mutex = mutex.wait(service.wait).max_hold(service.max_hold);
    let (sender, mut chunks) = mpsc::channel(1);
    let task = tokio::spawn(async move {
        let work = async { send_invoices(&service, customer, &sender).await };
        let sent = tokio::select! {
            sent = async { mutex.run(work).await? } => sent,
            // The client has hung up. An export only reads, so it can be cancelled at any point.
            () = sender.closed() => Ok(()),
        };
        // Here, because nothing polls the body of a client that has stopped reading.
        sent.inspect_err(|Failure(error)| eprintln!("the export failed: {error}"))
    });
    let outcome = async { task.await? };

    // Until the first chunk, an error can still choose the status.
    let Some(first) = chunks.recv().await else {
        return outcome.await.map(|()| Body::empty());
    };
    let rest = stream::poll_fn(move |context| chunks.poll_recv(context));
    // A later error breaks the response off, so that the client cannot take it for a complete export.
    let end = stream::once(async {
        let outcome = outcome.await.map_err(|Failure(error)| error);
        outcome.map(|()| String::new())
    });
    let body = stream::iter([first]).chain(rest).map(Ok).chain(end);
    Ok(Body::from_stream(body))
}

async fn send_invoices(
    service: &Service,
    customer: i64,
    chunks: &mpsc::Sender<String>,
) -> Result<(), Failure> {
    // Taken under the lock. If waiters had connections, they could leave none for the holder.
    let mut connection = service.pool.get().await?;
    let transaction = connection.transaction().await?;
    let query = "SELECT id, text FROM invoices WHERE customer = $1 ORDER BY id";
    // A portal reads one batch at a time, so a cancelled export leaves at most one batch running.
    let portal = transaction.bind(query, &[&customer]).await?;

    loop {
        let mut chunk = String::new();
        for row in transaction.query_portal(&portal, 100).await? {
            let (id, text): (i64, &str) = (row.try_get(0)?, row.try_get(1)?);
            chunk += &format!("{id} {text}\n");
        }
        if chunk.is_empty() {
            return Ok(transaction.commit().await?);
        }
        chunks.send_timeout(chunk, service.max_stall).await?;
    }
}

/// Any error of an export.
struct Failure(Box<dyn Error + Send + Sync>);

impl<E: Error + Send + Sync + 'static> From<E> for Failure {
    fn from(error: E) -> Self {
        Self(error.into())
    }
}

impl IntoResponse for Failure {
    fn into_response(self) -> Response {
        let Self(error) = self;
        let status = match error.downcast_ref().map(redsync::Error::kind) {
            Some(ErrorKind::Taken) => StatusCode::CONFLICT,
            Some(ErrorKind::NoQuorum) => StatusCode::SERVICE_UNAVAILABLE,
            None if error.is::<PoolError>() => StatusCode::SERVICE_UNAVAILABLE,
            _ => StatusCode::INTERNAL_SERVER_ERROR,
        };
        status.into_response()
    }
}

fn setting(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}
