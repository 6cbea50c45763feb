//! `RwLeases` on both backends.

use std::time::Duration;

use leasehold::permits::Mode;
use leasehold::{AcquireError, Cause, Fenced, RwLeases};

use super::{HELD, on_both};
use crate::support::{TERM, Task};

#[test]
fn a_waiting_writer_goes_before_later_readers() {
    on_both(&|backend| {
        let me = backend.rw_holder("ann");
        let modes = || backend.rw.holdings().iter().map(|it| it.mode).collect::<Vec<_>>();
        let [first, second] = [(); 2].map(|()| me.shared("doc").if_free().wait().unwrap());
        assert_eq!(me.exclusive("doc").if_free().wait().unwrap_err(), HELD);
        let mut writer = Task::waiting(me.exclusive("doc"));
        assert_eq!(me.shared("doc").if_free().wait().unwrap_err(), HELD);
        let mut later = [(); 2].map(|()| Task::waiting(me.shared("doc")));
        assert_eq!(modes(), [Mode::Shared; 2]);
        drop(first);
        assert!(writer.run().is_none());
        drop(second);
        let writer = writer.run().expect("the last reader wakes it").unwrap();
        assert!(later.iter_mut().all(|reader| reader.run().is_none()));
        assert_eq!(modes(), [Mode::Exclusive]);
        drop(writer);
        let _together = later.map(|mut reader| reader.run().unwrap().unwrap());
        assert_eq!((backend.rw.stats().grants, backend.rw.stats().held), (5, 2));
    });
}

#[test]
fn a_live_reader_does_not_keep_a_dead_one_alive() {
    on_both(&|backend| {
        let me = backend.rw_holder("ann");
        let [mut live, dead] = [(); 2].map(|()| me.shared("doc").wait().unwrap());
        let mut writer = Task::waiting(backend.rw_holder("bob").exclusive("doc"));
        for _ in 0..8 {
            backend.pass(TERM / 2);
            live.renew().unwrap();
            assert!(writer.run().is_none());
        }
        drop(live);
        assert!(writer.run().unwrap().unwrap().check().is_ok());
        assert_eq!(dead.check().unwrap_err().cause, Cause::Expired);
    });
}

#[test]
fn an_attempt_to_upgrade_times_out_and_lets_readers_in_again() {
    on_both(&|backend| {
        let me = backend.rw_holder("ann");
        let mut reader = me.shared("doc").wait().unwrap();
        reader.renew_for(Duration::MAX).unwrap();
        let mut upgrade = Task::waiting(me.exclusive("doc").timeout(TERM / 4));
        let mut behind = Task::waiting(backend.rw_holder("bob").shared("doc"));
        backend.pass(TERM / 2);
        assert_eq!(upgrade.run().unwrap().unwrap_err(), AcquireError::TimedOut);
        assert!(behind.run().unwrap().is_ok() && reader.check().is_ok());
    });
}

#[test]
fn readers_and_writers_fence_each_other_but_readers_do_not() {
    on_both(&|backend| {
        let (me, doc) = (backend.rw_holder("ann"), Fenced::new(0));
        let hung = me.exclusive("doc").wait().unwrap();
        doc.write(hung.token(), |doc| *doc = 1).unwrap();
        backend.pass(TERM * 2);
        let [older, newer] = [(); 2].map(|()| me.shared("doc").if_free().wait().unwrap());
        assert_eq!(doc.read_shared(newer.token(), |doc| *doc), Ok(1));
        assert_eq!(doc.read_shared(older.token(), |doc| *doc), Ok(1));
        assert!(doc.write(hung.token(), |doc| *doc = 2).is_err(), "readers rely on the value");
        assert_eq!(doc.highest(), Some(hung.token()));
        backend.pass(TERM * 2);
        let writer = me.exclusive("doc").if_free().wait().unwrap();
        doc.write(writer.token(), |doc| *doc = 3).unwrap();
        assert_eq!(doc.read_shared(newer.token(), |doc| *doc).unwrap_err().highest, writer.token());
    });
}

#[test]
fn a_shutdown_rejects_waiters_and_revokes_holders_of_this_type_only() {
    on_both(&|backend| {
        let mut ends = backend.rw.ends();
        let mut plain = backend.holder("cy").acquire("other").wait().unwrap();
        let mut reader = backend.rw_holder("ann").shared("doc").wait().unwrap();
        let mut writer = Task::waiting(backend.rw_holder("bob").exclusive("doc"));
        let mut closed = Task::waiting(backend.rw.close());
        assert_eq!(writer.run().unwrap().unwrap_err(), AcquireError::Closed);
        let mut revoked = Task::waiting(backend.rw.revoke_all(TERM / 8));
        assert_eq!(reader.renew().unwrap_err().cause, Cause::Revoked);
        assert_eq!(closed.run(), None);

        backend.pass(TERM / 2);
        assert_eq!((revoked.run(), closed.run()), (Some(Ok(())), Some(Ok(()))));
        let end = ends.try_recv().unwrap();
        assert_eq!((&*end.holder, end.mode, end.cause), ("ann", Mode::Shared, Cause::Revoked));
        assert!(plain.renew().is_ok());
        assert!(backend.holder("cy").acquire("doc").wait().is_ok());
    });
}

#[test]
fn thousands_of_readers_hold_back_a_writer_until_their_holder_ends() {
    let leases = RwLeases::new();
    let [ann, bob] = ["ann", "bob"].map(|name| leases.holder(name, TERM * 100));
    let readers = Vec::from_iter((0..3_000).map(|_| ann.shared("doc").wait().unwrap()));
    let mut writer = Task::waiting(bob.exclusive("doc"));
    assert_eq!(ann.leases().owners("doc").wait().unwrap().len(), 3_000);
    ann.end();
    assert!(readers.iter().all(|reader| reader.check().is_err()));
    assert!(writer.run().unwrap().is_ok());
}
