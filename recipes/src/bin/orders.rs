//! A service that charges each order once, however many instances run.
//!
//! Each order has a lock, and PostgreSQL compares its fences. One instance leads. `docs/recipes.md` says how to run it.

use std::env;
use std::error::Error;
use std::sync::Arc;
use std::time::Duration;

use axum::Router;
use axum::extract::{Path, State};
use axum::http::StatusCode;
use axum::routing::{get, post};
use metrics_exporter_prometheus::{PrometheusBuilder, PrometheusHandle};
use redsync::{Fence, LockOptions, Redsync};
use tokio::net::TcpListener;
use tokio::signal::unix::{SignalKind, signal};
use tokio::time::sleep;
use tokio_postgres::NoTls;
use tokio_postgres::types::Type;

#[tokio::main]
async fn main() -> Result<(), Box<dyn Error>> {
    let mut terminate = signal(SignalKind::terminate())?;
    let prometheus = PrometheusBuilder::new().install_recorder()?;
    tokio::spawn(drain_histograms(prometheus.clone()));

    let locks = Redsync::connect([setting("REDIS_URL")?]).await?;

    let (database, connection) = tokio_postgres::connect(&setting("DATABASE_URL")?, NoTls).await?;
    let connection = tokio::spawn(connection);
    let expiry = Duration::from_secs(env::var("EXPIRY_SECONDS").map_or(Ok(8), |text| text.parse())?);
    let service = Arc::new(Service { locks, database, expiry });

    let routes = Router::new()
        .route("/orders/{order}/charges/{request}", post(answer))
        .route("/metrics", get(move || std::future::ready(prometheus.render())))
        .with_state(Arc::clone(&service));
    let listener = TcpListener::bind(setting("LISTEN")?).await?;
    println!("listens on {}", listener.local_addr()?);

    let mut leader = tokio::spawn(Arc::clone(&service).lead());
    let (stop, stopped) = tokio::sync::oneshot::channel::<()>();
    let server = axum::serve(listener, routes).with_graceful_shutdown(async { _ = stopped.await });
    let server = tokio::spawn(server.into_future());
    let reason = tokio::select! {
        _ = terminate.recv() => Ok(()),
        ended = &mut leader => Err(format!("the leader's task ended: {ended:?}")),
        ended = connection => Err(format!("the connection to PostgreSQL ended: {ended:?}")),
    };

    // The next leader starts at once. Open requests finish before `shutdown`, because it ends their renewals.
    leader.abort();
    drop(stop);
    server.await??;
    if !service.locks.shutdown().await {
        eprintln!("some locks are not released; they expire within {expiry:?}");
    }
    Ok(reason?)
}

async fn answer(
    State(service): State<Arc<Service>>,
    Path((order, request)): Path<(i64, String)>,
) -> (StatusCode, &'static str) {
    match service.charge_once(order, &request).await {
        Ok(true) => (StatusCode::OK, "the order is paid\n"),
        Ok(false) => (StatusCode::SERVICE_UNAVAILABLE, "this request charged nothing; repeat it\n"),
        Err(error) => {
            eprintln!("order {order}: {error:?}");
            (StatusCode::INTERNAL_SERVER_ERROR, "the outcome is unknown; repeat the request\n")
        }
    }
}

struct Service {
    locks: Redsync,
    database: tokio_postgres::Client,
    expiry: Duration,
}

impl Service {
    /// Returns true if the order is paid, and false if this request has charged nothing and never will.
    async fn charge_once(&self, order: i64, request: &str) -> Result<bool, tokio_postgres::Error> {
        let mutex = self
            .locks
            .mutex(format!("lock:orders:{order}"))
            .expiry(self.expiry)
            .wait(Duration::from_secs(10));
        // By default, each order would leave a key in Redis for 30 days.
        let mutex = mutex.fenced().fence_retention(Duration::from_secs(600));
        let mut granted = None;
        let outcome = mutex.run(|fence| self.charge(order, request, *granted.insert(fence))).await;
        match (outcome.inspect_err(|error| eprintln!("{error}")), granted) {
            (Ok(paid), _) => paid,
            // The lock was lost, so only the database knows the outcome. The charge may still be on its way there.
            // The next fence refuses it, and admits every later holder.
            (Err(_), Some(fence)) => self.raise_fence(order, fence.as_i64() + 1).await,
            (Err(_), None) => Ok(false),
        }
    }

    async fn charge(&self, order: i64, request: &str, fence: Fence) -> Result<bool, tokio_postgres::Error> {
        let fence = fence.as_i64();
        if self.raise_fence(order, fence).await? {
            return Ok(true);
        }
        // Stands for your work between the read and the write, such as finding the price.
        sleep(Duration::from_millis(20)).await;
        // One statement compares the fence and writes. No row means that a later holder has read the order.
        let write =
            "WITH admitted AS (UPDATE orders SET paid = true WHERE id = $1 AND fence <= $2 RETURNING id)
                     INSERT INTO charges SELECT id, $3 FROM admitted RETURNING order_id";
        let rows = self
            .database
            .query_typed(write, &[(&order, Type::INT8), (&fence, Type::INT8), (&request, Type::TEXT)])
            .await?;
        Ok(!rows.is_empty())
    }

    /// Makes the database refuse smaller fences. Returns true if the order is paid.
    async fn raise_fence(&self, order: i64, fence: i64) -> Result<bool, tokio_postgres::Error> {
        let read = "INSERT INTO orders (id, fence) VALUES ($1, $2)
                    ON CONFLICT (id) DO UPDATE SET fence = greatest(orders.fence, $2) RETURNING paid";
        self.database.query_one(read, &[&order, &fence]).await?.try_get(0)
    }

    async fn lead(self: Arc<Self>) -> Result<(), redsync::Error> {
        // No fence protects this work, and a restarted server may have forgotten the leader.
        let options = LockOptions::new().expiry(self.expiry).restart_guard(true);
        let election = self.locks.election("lock:orders:leader").with(options);
        let work = election.lead(|leadership| async move {
            println!("leads in term {}", leadership.term());
            // Stands for what only one instance may do, such as sending the charges to the bank.
            std::future::pending::<()>().await;
        });
        work.await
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
