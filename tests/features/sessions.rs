//! Sessions on tokio's clock, and their tokens in `serde`.

use leasehold::Sessions;
use leasehold::sessions::{InsertError, SessionToken};
use tokio::runtime::{Builder, Runtime};
use tokio::time::{Duration, Instant, advance, sleep, timeout};

const TTL: Duration = Duration::from_secs(30);

fn paused() -> Runtime {
    Builder::new_current_thread().enable_time().start_paused(true).build().unwrap()
}

#[test]
fn sessions_that_were_created_outside_a_runtime_follow_its_paused_clock() {
    let sessions = Sessions::<u64, u64>::on_tokio();
    let mut expired = sessions.expired();
    paused().block_on(async {
        sessions.try_insert(1, 7, TTL).unwrap();
        advance(TTL - Duration::from_micros(1)).await;
        assert_eq!(sessions.remaining(&1), Some(Duration::from_micros(1)));
        advance(Duration::from_micros(1)).await;
        assert_eq!((sessions.get(&1), expired.try_recv().unwrap().value), (None, 7));

        // The idle runtime jumps to each deadline, and not past it.
        sleep(TTL).await;
        let start = Instant::now();
        sessions.try_insert(1, 8, TTL).unwrap();
        let impatient = sessions.insert(1, 0, TTL).timeout(TTL / 3).await;
        assert_eq!(
            (impatient, start.elapsed().as_secs()),
            (Err(InsertError::TimedOut { value: 0 }), 10)
        );
        sessions.insert(1, 9, TTL).await.unwrap();
        for (value, seconds) in [(8, 30), (9, 60)] {
            let next = timeout(100 * TTL, expired.recv_async()).await.unwrap().unwrap();
            assert_eq!((next.value, start.elapsed().as_secs()), (value, seconds));
        }
    });
}

#[test]
fn sessions_on_tokio_expire_before_a_runtime_exists_and_after_it_is_gone() {
    let sessions = Sessions::<u64, u64>::on_tokio();
    let mut expired = sessions.expired();
    let mut assert_expires = |value| {
        sessions.try_insert(1, value, Duration::from_millis(20)).unwrap();
        let start = std::time::Instant::now();
        assert_eq!(expired.recv_timeout(2 * TTL).unwrap().value, value);
        assert!(start.elapsed() < TTL, "nothing swept");
    };
    assert_expires(1);
    let runtime = Builder::new_current_thread().enable_time().build().unwrap();
    runtime.block_on(async { (sessions.len(), sleep(Duration::from_millis(1)).await) });
    drop(runtime);
    assert_expires(2);
}

#[test]
fn a_session_token_is_serialised_as_its_text() {
    let token = Sessions::<u64, u64>::new().try_insert(1, 7, TTL).unwrap();
    let json = serde_json::to_string(&token).unwrap();
    assert_eq!(json, format!("\"{token}\""));
    assert_eq!(serde_json::from_str::<SessionToken>(&json).unwrap(), token);
    assert!(serde_json::from_str::<SessionToken>("\"7\"").is_err());
}

#[test]
fn sessions_that_are_swept_by_hand_follow_a_paused_clock() {
    let build = || Sessions::<u64, u64>::builder().tokio_clock().sweep_by_hand().build();
    let outside = build();
    paused().block_on(async {
        for sessions in [outside, build()] {
            let token = sessions.try_insert(1, 7, TTL).unwrap();
            advance(TTL).await;
            assert_eq!(sessions.check(&1, token), Err(leasehold::sessions::SessionError::Expired));
        }
    });
}
