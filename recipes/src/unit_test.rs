//! A unit test of your own code, without a server. The code takes a [`Redsync`], and the test
//! passes one on `memory:`.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::SeqCst;
use std::time::Duration;

use redsync::{Error, Redsync};

/// Withdraws `amount`. Returns false if the balance is too low.
///
/// # Errors
///
/// [`Error::Taken`] if the account stays locked for a second.
pub async fn withdraw(locks: &Redsync, balance: &AtomicU64, amount: u64) -> Result<bool, Error> {
    let work = async {
        let Some(rest) = balance.load(SeqCst).checked_sub(amount) else {
            return false;
        };
        // Stands for the round trip to a database.
        tokio::task::yield_now().await;
        balance.store(rest, SeqCst);
        true
    };
    locks
        .mutex("lock:account")
        .wait(Duration::from_secs(1))
        .run(work)
        .await
}

#[cfg(test)]
mod tests {
    use redsync::node::MemoryNode;

    use super::*;

    #[tokio::test]
    async fn two_withdrawals_do_not_overdraw_the_account() -> Result<(), Error> {
        let locks = Redsync::connect(["memory:"]).await?;
        let balance = AtomicU64::new(100);

        let (first, second) = tokio::try_join!(
            withdraw(&locks, &balance, 70),
            withdraw(&locks, &balance, 70)
        )?;

        assert_ne!(first, second);
        Ok(())
    }

    #[tokio::test(start_paused = true)]
    async fn a_locked_account_keeps_its_balance() -> Result<(), Error> {
        // The wait of a second takes no time.
        let locks = Redsync::connect(["memory:"]).await?;
        let balance = AtomicU64::new(100);
        let _other_holder = locks.mutex("lock:account").lock().await?;

        let refused = withdraw(&locks, &balance, 70).await;

        assert!(matches!(refused, Err(Error::Taken { .. })), "{refused:?}");
        assert_eq!(balance.load(SeqCst), 100);
        Ok(())
    }

    #[tokio::test]
    async fn an_outage_is_not_a_taken_lock() -> Result<(), Error> {
        let node = MemoryNode::new();
        let locks = Redsync::new(node.clone())?;
        node.set_down(true);

        let refused = withdraw(&locks, &AtomicU64::new(100), 70).await;

        assert!(
            matches!(refused, Err(Error::NoQuorum { .. })),
            "{refused:?}"
        );
        Ok(())
    }
}
