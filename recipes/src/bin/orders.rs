//! A service that charges each order once, however many instances run.
//!
//! Each order has a lock, and PostgreSQL compares its fences. One instance leads.
//! `recipes/README.md` explains the parts, and says how to run it.

use std::env;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use redsync::{ErrorKind, Fence, Redsync};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::sync::watch;
use tokio::time::{sleep, timeout};
use tokio_postgres::NoTls;
use tokio_postgres::types::Type;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    tracing_subscriber::fmt()
        .with_writer(std::io::stderr)
        .init();
    let mut terminate = signal(SignalKind::terminate())?;
    let prometheus = PrometheusBuilder::new().install_recorder()?;
    tokio::spawn(drain_histograms(prometheus.clone()));

    // `build` does not connect, so the service starts while Redis is down.
    let expiry =
        Duration::from_secs(env::var("EXPIRY_SECONDS").map_or(Ok(8), |text| text.parse())?);
    let locks = Redsync::builder()
        .urls(setting("REDIS_URL")?)
        .expiry(expiry)
        .build()?;

    let (database, connection) = tokio_postgres::connect(&setting("DATABASE_URL")?, NoTls).await?;
    let connection = tokio::spawn(connection);
    // An instance that is paused in a transaction must not block the next holder in the database.
    let timeouts = "SET idle_in_transaction_session_timeout = '2s'; SET lock_timeout = '5s'";
    database.batch_execute(timeouts).await?;
    let (stop, stopped) = watch::channel(());
    let service = Arc::new(Service {
        locks: locks.clone(),
        database,
        _stopped: stopped.clone(),
    });

    let routes = Router::new()
        .route("/orders/{order}/charges/{request}", post(answer))
        .route(
            "/metrics",
            get(move || std::future::ready(prometheus.render())),
        )
        .with_state(service);
    let listener = TcpListener::bind(setting("LISTEN")?).await?;
    println!("listens on {}", listener.local_addr()?);

    let mut leader = tokio::spawn(lead(locks, stopped.clone()));
    let server = axum::serve(listener, routes).with_graceful_shutdown(changed(stopped));
    tokio::spawn(server.into_future());
    let reason = tokio::select! {
        _ = terminate.recv() => Ok(()),
        ended = &mut leader => Err(format!("the leader's task ended: {ended:?}")),
        ended = connection => Err(format!("the connection to PostgreSQL ended: {ended:?}")),
    };

    // The server, each charge and the leader have a receiver, so the channel closes when all are
    // done.
    stop.send_replace(());
    stop.closed().await;
    reason?;
    Ok(leader.await?.map_err(|error| error.to_string())?)
}

async fn answer(
    State(service): State<Arc<Service>>,
    Path((order, request)): Path<(i64, String)>,
) -> (StatusCode, &'static str) {
    // In a task of its own, so that a client's disconnect does not cancel the charge.
    let charged = tokio::spawn(async move { service.charge_once(order, &request).await }).await;
    match charged {
        Ok(Ok(Ok(true))) => (StatusCode::OK, "the order is paid\n"),
        Ok(Err(redsync::Error::Taken { .. }) | Ok(Ok(false))) => (
            StatusCode::CONFLICT,
            "another request is charging this order; this one charged nothing\n",
        ),
        Ok(Err(error)) if error.kind() != ErrorKind::Lost => {
            eprintln!("{error}");
            (
                StatusCode::SERVICE_UNAVAILABLE,
                "this request charged nothing; repeat it\n",
            )
        }
        // The charge may be written, or still on its way. A repeated request reads which it is.
        unknown => {
            eprintln!("order {order}: {unknown:?}");
            (
                StatusCode::INTERNAL_SERVER_ERROR,
                "the outcome is unknown; repeat the request\n",
            )
        }
    }
}

async fn lead(
    locks: Redsync,
    stopped: watch::Receiver<()>,
) -> Result<(), Box<dyn Error + Send + Sync>> {
    // No fence protects this work, and a restarted server may have forgotten the leader.
    let election = locks.election("lock:orders:leader").restart_guard(true);
    let work = election.lead_until(changed(stopped.clone()), |leadership| async move {
        println!("leads in term {}", leadership.term());
        // Stands for what only one instance may do, such as sending the charges to the bank.
        leadership.stop_requested().await;
        Ok::<_, std::io::Error>(())
    });
    // The first `?` is for the lock, the second for the work.
    work.await?.transpose()?;
    Ok(())
}

async fn changed(mut stopped: watch::Receiver<()>) {
    _ = stopped.changed().await;
}

struct Service {
    locks: Redsync,
    database: tokio_postgres::Client,
    /// Keeps `main` waiting while a charge has the service.
    _stopped: watch::Receiver<()>,
}

/// True if the order is paid, and false if the database has refused this request's charge.
type Charged = Result<bool, Box<dyn Error + Send + Sync>>;

impl Service {
    async fn charge_once(&self, order: i64, request: &str) -> Result<Charged, redsync::Error> {
        let mutex = self.locks.mutex(format!("lock:orders:{order}"));
        let mutex = mutex
            .wait(Duration::from_secs(2))
            .max_hold(Duration::from_secs(60));
        // By default, each order would leave a key in Redis for 30 days.
        let mutex = mutex.fenced().fence_retention(Duration::from_secs(600));
        // The timeout is inside the work, so it does not count the wait. Each statement commits by
        // itself, and the fence makes one harmless that outlasts the timeout. Without a fence,
        // commit inside the work, but after the timeout.
        let limit = Duration::from_secs(30);
        mutex
            .run(|fence| async move { timeout(limit, self.charge(order, request, fence)).await? })
            .await
    }

    async fn charge(&self, order: i64, request: &str, fence: Fence) -> Charged {
        let fence = fence.as_i64();
        if self.raise_fence(order, fence).await? {
            return Ok(true);
        }
        // Stands for your work between the read and the write, such as finding the price.
        sleep(Duration::from_millis(20)).await;
        // One statement compares the fence and writes. No row means that a later holder has read
        // the order.
        let write =
            "WITH admitted AS (UPDATE orders SET paid = true WHERE id = $1 AND fence <= $2 RETURNING id)
                     INSERT INTO charges SELECT id, $3 FROM admitted RETURNING order_id";
        let rows = self
            .database
            .query_typed(
                write,
                &[
                    (&order, Type::INT8),
                    (&fence, Type::INT8),
                    (&request, Type::TEXT),
                ],
            )
            .await?;
        Ok(!rows.is_empty())
    }

    /// Makes the database refuse smaller fences. Returns true if the order is paid.
    async fn raise_fence(&self, order: i64, fence: i64) -> Result<bool, tokio_postgres::Error> {
        let read = "INSERT INTO orders (id, fence) VALUES ($1, $2)
                    ON CONFLICT (id) DO UPDATE SET fence = greatest(orders.fence, $2) RETURNING paid";
        self.database
            .query_one(read, &[&order, &fence])
            .await?
            .try_get(0)
    }
}

/// Bounds the recorder's memory while nothing reads `/metrics`.
async fn drain_histograms(prometheus: PrometheusHandle) {
    loop {
        sleep(Duration::from_secs(5)).await;
        prometheus.run_upkeep();
    }
}

fn setting(name: &str) -> Result<String, String> {
    env::var(name).map_err(|error| format!("{name}: {error}"))
}
