//! What must compile: the auto traits, and the borrows that users write.

use std::cell::Cell;
use std::error::Error;
use std::fmt::Debug;

use leasehold_actors::{
    Actors, Builder, Call, CallError, Context, Failure, FailureKind, Fatal, Handler, SendError,
    ShutdownError, Stats,
};

use crate::harness::{Name, Probe, TERM, assert_matches, paused, probes};

/// `Send`, but neither `Sync` nor `Debug`.
struct Unshared(Cell<u32>);

const _: () = {
    const fn shareable<T: Debug + Send + Sync + 'static>() {}
    const fn error<T: Error + Send + Sync + 'static>() {}
    const fn movable_future<T: Future + Debug + Send + Unpin + 'static>() {}

    shareable::<Actors<Probe>>();
    shareable::<Builder<Probe>>();
    shareable::<Context<Probe>>();
    shareable::<FailureKind>();
    shareable::<Stats>();
    error::<CallError>();
    error::<Failure<Name>>();
    error::<SendError<Unshared>>();
    error::<ShutdownError<Name>>();
    movable_future::<Call<Unshared, Unshared>>();
};

impl Handler<&'static str> for Probe {
    type Reply = String;

    async fn handle(&mut self, cx: &Context<Self>, text: &'static str) -> Result<String, Fatal> {
        // The context is borrowed twice.
        Ok(cx.wait(TERM, async { format!("{text} for {}", cx.key().as_str()) }).await?)
    }
}

impl Handler<Unshared> for Probe {
    type Reply = Unshared;

    async fn handle(&mut self, _: &Context<Self>, message: Unshared) -> Result<Unshared, Fatal> {
        Ok(Unshared(Cell::new(message.0.get() + 1)))
    }
}

#[test]
fn a_spawned_task_can_call_with_a_reference_as_its_message() {
    paused(async {
        let actors = probes();
        let task = tokio::spawn(async move {
            let key = String::from("ann");
            let reply = actors.call(key.as_str(), "text").await.unwrap();
            assert!(actors.stop(key.as_str()).await.unwrap());
            actors.shutdown(TERM).await.unwrap();
            reply
        });
        assert_eq!(task.await.unwrap(), "text for ann");
    });
}

#[test]
fn a_call_and_a_stop_borrow_neither_the_set_nor_the_key() {
    paused(async {
        let (actors, key) = (probes(), Name::of("ann"));
        let call = actors.call(&key, Unshared(Cell::new(1)));
        let stopped = actors.stop(&key);
        drop((actors, key));
        assert_eq!(tokio::spawn(call).await.unwrap().unwrap().0.get(), 2);
        assert_matches!(stopped.await, Ok(true));
    });
}

#[test]
fn a_send_error_works_with_the_question_mark() {
    fn forward(actors: &Actors<Probe>) -> Result<(), Fatal> {
        actors.send("a", Unshared(Cell::new(7)))?;
        Ok(())
    }

    paused(async {
        let actors = probes();
        forward(&actors).unwrap();
        actors.shutdown(TERM).await.unwrap();
        let error = forward(&actors).unwrap_err();
        assert_eq!(error.downcast::<SendError<Unshared>>().unwrap().into_message().0.get(), 7);
    });
}
