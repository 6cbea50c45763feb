//! Tests of the packing and the rules, without a table.
//!
//! - 13: the packing keeps extreme values, and no free slot reads as a lease.
//! - 5, 7, 10: every rule agrees with a second model, which is written as plainly as possible. The tests go through all
//!   words with small fields, and with fields near their largest values.
//! - No value of a word comes back: each transition moves the word forward in one order.

use super::*;

const STATES: [State; 6] =
    [State::Free, State::Claimed, State::Vacant, State::Held, State::Closing, State::Expired];
const CAUSES: [Cause; 4] = [Cause::Released, Cause::Expired, Cause::Revoked, Cause::Taken];

/// Returns the smallest ticks, the largest ones, and some in between.
fn ticks() -> impl Iterator<Item = u64> + Clone {
    let top = TICK_MAX - TICK_SLACK;
    (0..=6).chain([1 << 20, 1 << 41]).chain(top - 2..=top)
}

fn stamps() -> impl Iterator<Item = u64> + Clone {
    [0, 1, 2, STAMP_MAX - 2, STAMP_MAX - 1, STAMP_MAX].into_iter()
}

/// Returns every word with these ticks and stamps.
fn words() -> impl Iterator<Item = Word> {
    STATES.into_iter().flat_map(|state| {
        stamps().flat_map(move |stamp| {
            ticks().flat_map(move |tick| {
                let word = Word::new(tick, stamp, state);
                [word, word.frozen()]
            })
        })
    })
}

fn leased() -> impl Iterator<Item = Word> {
    words().filter(|word| matches!(word.state(), State::Held | State::Closing | State::Expired))
}

#[test]
fn inv_13_extremes_round_trip() {
    for state in STATES {
        for stamp in [0, 1, STAMP_MAX] {
            for tick in [0, 1, 1 << 41, TICK_MAX - 1, TICK_MAX] {
                let word = Word::new(tick, stamp, state);
                for word in [word, word.frozen().thawed(), Word::from_bits(word.bits())] {
                    assert_eq!((word.tick(), word.stamp(), word.state()), (tick, stamp, state));
                    assert!(!word.is_frozen());
                }
                let frozen = word.frozen();
                assert!(frozen.is_frozen() && frozen != word);
                assert_eq!((frozen.tick(), frozen.stamp(), frozen.state()), (tick, stamp, state));
            }
        }
    }
}

/// A waited word is read like one that is not waited, except that it is neither plainly vacant nor plainly leased.
#[test]
fn inv_13_the_waited_bit_changes_nothing_else() {
    for word in words() {
        let waited = word.waited();
        assert!(waited.is_waited() && !word.is_waited() && waited.unwaited() == word);
        let parts = |word: Word| (word.tick(), word.stamp(), word.state(), word.is_frozen());
        assert_eq!(parts(waited), parts(word));
        assert_eq!(
            (waited.is_dead(), waited.is_never_used()),
            (word.is_dead(), word.is_never_used())
        );
        assert_eq!(waited.frozen().thawed(), word.thawed().waited());
        assert!(!waited.is_plainly_vacant() && !waited.is_plainly_released());
        for now in ticks() {
            assert_eq!(waited.is_valid(now), word.is_valid(now));
            assert_eq!(waited.is_reclaimable(now), word.is_reclaimable(now));
            assert!(!waited.is_plainly_leased());
            let asked = waited.acquire(now, now + 1, true);
            assert!(matches!(asked, AcquireStep::Waited | AcquireStep::Frozen));
            // Renewing, closing and expiring keep the bit.
            match (waited.renew(word.stamp(), now, now + 1), word.renew(word.stamp(), now, now + 1))
            {
                (RenewStep::Renew(a), RenewStep::Renew(b))
                | (RenewStep::Expire(a), RenewStep::Expire(b)) => {
                    assert_eq!(a, b.waited());
                }
                (a, b) => assert_eq!(a, b),
            }
            if word.is_valid(now) && !word.is_frozen() {
                assert_eq!(waited.closing(now), word.closing(now).waited());
            }
        }
    }
}

#[test]
fn inv_13_different_words_have_different_bits() {
    let bits: std::collections::HashSet<u64> = words().map(Word::bits).collect();
    assert_eq!(bits.len(), words().count());
}

#[test]
fn inv_13_tokens_holders_and_identities_round_trip() {
    for stamp in [0, 1, STAMP_MAX, (1 << TAG_BITS) - 1] {
        for incarnation in [1, 2, INCARNATION_MAX - 1, INCARNATION_MAX] {
            assert_eq!(token_parts(token_bits(incarnation, stamp)), (incarnation, stamp));
            assert_ne!(token_bits(incarnation, stamp), 0);
        }
        for holder in [0, 1, (1 << 46) - 1] {
            assert_eq!(holder_parts(holder_bits(stamp, holder)), (stamp, holder));
        }
    }
    for tag in [0, 1, TAG_MASK] {
        for incarnation in [1, INCARNATION_MAX] {
            let identity = identity_bits(tag, incarnation);
            assert_eq!(identity_incarnation(identity), incarnation);
            assert_eq!(identity & TAG_MASK, tag);
        }
    }
}

/// Tokens rise with the stamp. A token with a larger incarnation is larger, whatever the stamps are.
#[test]
fn inv_02_tokens_are_ordered_by_incarnation_then_stamp() {
    let mut tokens = Vec::new();
    for incarnation in [1, 2, 1 << 20, INCARNATION_MAX - 1, INCARNATION_MAX] {
        tokens.extend([0, 1, STAMP_MAX].map(|stamp| token_bits(incarnation, stamp)));
    }
    assert!(tokens.is_sorted_by(|a, b| a < b));
}

#[test]
fn inv_13_nothing_free_reads_as_a_lease() {
    for word in words() {
        let lease = matches!(word.state(), State::Held | State::Closing | State::Expired);
        assert_eq!(word.is_leased(), lease);
        assert_eq!(word.is_published(), lease || word.state() == State::Vacant);
        for now in ticks() {
            assert!(lease || !word.is_valid(now) && !word.is_reclaimable(now));
        }
        let never = word.state() == State::Free && word.stamp() == 0;
        assert_eq!(word.is_never_used(), never);
        assert_eq!(word.is_dead(), word.state() == State::Vacant && word.stamp() == STAMP_MAX);
    }
    for tick in ticks() {
        let never = Word::never_used(tick);
        assert!(never.is_never_used() && !never.is_published() && !never.is_frozen());
        assert_eq!(never.tick(), tick);
    }
}

#[test]
fn inv_05_the_boundary_is_the_same_in_every_rule() {
    for word in leased().filter(|word| !word.is_frozen() && word.stamp() < STAMP_MAX) {
        for now in ticks() {
            let (before, after) = (now < word.tick(), now > word.tick());
            assert_eq!(word.is_valid(now), before && word.state() != State::Expired);
            assert_eq!(word.is_reclaimable(now), after);
            let taken = matches!(
                word.acquire(now, now + 1, true),
                AcquireStep::Grant { ended: Some(Cause::Expired), .. }
            );
            assert_eq!(taken, after);
            let over = matches!(
                word.renew(word.stamp(), now, now + 1),
                RenewStep::Expire(_) | RenewStep::Expired
            );
            assert_eq!(over, !before || word.state() == State::Expired);
        }
    }
}

/// Decides as `Word::acquire` does, by three questions: is a lease in the way, has it ended, and can the slot be
/// granted once more?
fn plain_acquire(word: Word, now: u64, deadline: u64, recorded: bool) -> AcquireStep {
    let over = now > word.tick();
    let ended = match (word.is_frozen(), word.state()) {
        (true, _) => return AcquireStep::Frozen,
        (_, State::Vacant) if word.stamp() == STAMP_MAX => return AcquireStep::Dead,
        (_, State::Vacant) => None,
        _ if over => Some(Cause::Expired),
        _ => return AcquireStep::Rejected,
    };
    if recorded && word.stamp() < STAMP_MAX {
        let next = Word::new(deadline, word.stamp() + 1, State::Held);
        return AcquireStep::Grant { next, ended };
    }
    let cause = ended.unwrap_or_else(|| word.cause());
    let next = Word::new(word.tick() / 4 * 4 + cause as u64, STAMP_MAX, State::Vacant);
    AcquireStep::Bury { next, ended }
}

fn plain_renew(word: Word, stamp: u64, now: u64, deadline: u64) -> RenewStep {
    let (mine, over) = (word.stamp() == stamp, word.tick() <= now);
    match (word.is_frozen(), mine, word.state()) {
        (true, ..) => RenewStep::Frozen,
        (_, false, _) | (.., State::Free | State::Claimed | State::Vacant) => RenewStep::Lost,
        (.., State::Expired) => RenewStep::Expired,
        (.., State::Held | State::Closing) if over => {
            RenewStep::Expire(Word::new(word.tick(), stamp, State::Expired))
        }
        (.., State::Closing) => RenewStep::Closing,
        (.., State::Held) if word.tick() < deadline => {
            RenewStep::Renew(Word::new(deadline, stamp, State::Held))
        }
        (.., State::Held) => RenewStep::Unchanged,
        (.., State::Bound | State::Far) => RenewStep::Lost,
    }
}

#[test]
fn acquiring_agrees_with_the_plain_model() {
    for word in words().filter(|word| word.is_published()) {
        for now in ticks() {
            for deadline in ticks().filter(|&deadline| deadline > now) {
                for recorded in [false, true] {
                    let expected = plain_acquire(word, now, deadline, recorded);
                    let found = word.acquire(now, deadline, recorded);
                    assert_eq!(found, expected, "{word:?} at {now} until {deadline}");
                }
            }
        }
    }
}

/// A holder that checks its lease before it takes it over gets the same answer as one that does not.
#[test]
fn a_check_does_not_change_what_its_holder_may_take_over() {
    for word in leased().filter(|word| !word.is_frozen()) {
        for now in ticks() {
            let expected = match word.state() {
                State::Held if now < word.tick() => Some(Cause::Taken),
                State::Closing if now < word.tick() => None,
                _ => Some(Cause::Expired),
            };
            assert_eq!(word.end_by_reacquire(now), expected, "{word:?} at {now}");
            let RenewStep::Expire(seen) = word.renew(word.stamp(), now, now + 1) else { continue };
            assert_eq!(seen.end_by_reacquire(now), expected, "{word:?} at {now}");
        }
    }
}

/// `granted_if_stamp_left` is a fast path of `acquire`, and gives the same result.
#[test]
fn granting_a_vacant_slot_agrees_with_acquiring() {
    for word in words() {
        for deadline in ticks().filter(|&deadline| deadline > 0) {
            let plain = word.is_plainly_vacant();
            let released = word.state() == State::Vacant && word.cause() == Cause::Released;
            assert_eq!(
                (word.is_released(), word.is_plainly_released()),
                (released, plain && released)
            );
            let granted = plain.then(|| word.granted_if_stamp_left(deadline)).flatten();
            let vacant = word.state() == State::Vacant;
            let expected = match word.acquire(deadline - 1, deadline, true) {
                AcquireStep::Grant { next, ended: None } if vacant => Some(next),
                _ => None,
            };
            assert_eq!(granted, expected, "{word:?} until {deadline}");
        }
    }
}

#[test]
fn renewing_agrees_with_the_plain_model() {
    for word in words() {
        for stamp in stamps() {
            for now in ticks() {
                for deadline in ticks() {
                    let expected = plain_renew(word, stamp, now, deadline);
                    let found = word.renew(stamp, now, deadline);
                    assert_eq!(found, expected, "{word:?} by {stamp} at {now} until {deadline}");
                }
            }
        }
    }
}

/// A holder whose word is still in the slot renews by `is_held_at` and `renewed` alone.
#[test]
fn renewing_a_known_word_agrees_with_renewing() {
    for word in words() {
        for now in ticks() {
            for deadline in ticks() {
                let known = word.is_held_at(now).then(|| {
                    let stays = deadline <= word.tick();
                    if stays {
                        RenewStep::Unchanged
                    } else {
                        RenewStep::Renew(word.renewed(deadline))
                    }
                });
                let renewed = word.renew(word.stamp(), now, deadline);
                let moves = matches!(renewed, RenewStep::Renew(_) | RenewStep::Unchanged);
                assert_eq!(known, moves.then_some(renewed), "{word:?} {now} {deadline}");
            }
        }
    }
}

#[test]
fn inv_07_a_renewal_never_lowers_the_deadline() {
    for word in words() {
        for now in ticks() {
            for deadline in ticks() {
                if let RenewStep::Renew(next) = word.renew(word.stamp(), now, deadline) {
                    assert!(next.tick() > word.tick() && next.is_valid(now));
                }
            }
        }
    }
}

#[test]
fn a_slot_is_claimed_only_when_it_can_still_be_granted() {
    for word in words() {
        for now in ticks() {
            let open = word.state() == State::Free && !word.is_frozen();
            // The claim takes one stamp, and the first grant another one.
            let claimed = (open && word.stamp() + 2 <= STAMP_MAX)
                .then(|| Word::new(now / 4 * 4, word.stamp() + 1, State::Claimed));
            assert_eq!(word.claimed(now), claimed);
        }
    }
}

#[test]
fn an_end_keeps_its_cause_and_a_copy_keeps_both() {
    for word in leased() {
        for cause in CAUSES {
            for since in ticks() {
                let ended = word.vacated(since, cause);
                if cause == Cause::Released {
                    assert_eq!(word.released(since), ended);
                }
                assert_eq!((ended.state(), ended.cause()), (State::Vacant, cause));
                assert_eq!((ended.tick() / 4, ended.stamp()), (since / 4, word.stamp()));
                assert!(!ended.is_frozen());
                for tick in ticks() {
                    let copy = ended.rebased(tick);
                    assert_eq!((copy.cause(), copy.tick() / 4), (cause, tick / 4));
                    assert_eq!((copy.state(), copy.stamp()), (State::Vacant, word.stamp()));
                }
            }
        }
        let copy = word.thawed().rebased(77);
        assert_eq!((copy.tick(), copy.stamp(), copy.state()), (77, word.stamp(), word.state()));
    }
}

#[test]
fn closing_never_raises_the_deadline() {
    for word in leased() {
        for until in ticks() {
            let closed = word.closing(until);
            assert_eq!(closed.state(), State::Closing);
            assert_eq!((closed.tick(), closed.stamp()), (word.tick().min(until), word.stamp()));
        }
    }
}

/// Returns the position of a word in the order that every transition follows.
fn rank(word: Word) -> (u64, u8, u64, bool, bool) {
    let (of_state, within) = match word.state() {
        State::Claimed => (0, 0),
        State::Free => (1, 0),
        State::Held => (2, word.tick()),
        // The deadline of a closing lease falls.
        State::Closing => (3, TICK_MAX - word.tick()),
        State::Expired => (4, 0),
        State::Bound | State::Far => unreachable!("invariant P2 does not cover bound leases"),
        State::Vacant => (5, 0),
    };
    // The waited bit is set while there is a lease, and cleared while the slot is vacant.
    let waited = word.is_waited() == word.is_leased();
    (word.stamp(), of_state, within, waited, word.is_frozen())
}

/// Returns every word to which a transition of any thread leads.
fn next_words(word: Word, now: u64, deadline: u64) -> Vec<Word> {
    let mut next = vec![word.frozen()];
    next.extend(word.claimed(now));
    if word.state() == State::Claimed {
        // The claimant may give its slot back even if the word is frozen.
        next.extend([word.freed(), word.published()]);
    }
    if word.is_frozen() {
        return next;
    }
    if word.is_published() {
        for recorded in [false, true] {
            match word.acquire(now, deadline, recorded) {
                AcquireStep::Grant { next: to, .. } | AcquireStep::Bury { next: to, .. } => {
                    next.push(to);
                }
                AcquireStep::Dead
                | AcquireStep::Rejected
                | AcquireStep::Frozen
                | AcquireStep::Waited => {}
            }
        }
        let can_be_handed_over = !word.is_leased() || word.is_reclaimable(now);
        if word.is_waited() && can_be_handed_over && word.stamp() < STAMP_MAX {
            next.extend([false, true].map(|more| word.handed_over(deadline, more)));
            let ended = word.is_leased().then_some(Cause::Expired);
            next.push(word.buried(now, ended));
        }
        if word.is_waited() && !word.is_leased() {
            next.push(word.unwaited());
        }
        // Its own holder takes it over, whether others wait or not.
        if word.is_leased() && word.stamp() < STAMP_MAX {
            next.push(word.handed_over(deadline, word.is_waited()));
        }
    }
    if word.is_leased() {
        next.push(word.waited());
    }
    if let RenewStep::Renew(to) | RenewStep::Expire(to) = word.renew(word.stamp(), now, deadline) {
        next.push(to);
    }
    if word.is_leased() {
        next.extend(CAUSES.map(|cause| word.vacated(now.min(word.tick()), cause)));
    }
    if word.is_valid(now) {
        next.push(word.closing(deadline));
    }
    next
}

#[test]
fn no_value_of_a_word_comes_back() {
    // A dead slot has no waiters.
    let waited = words().filter(|word| word.is_published() && !word.is_dead()).map(Word::waited);
    for word in words().chain(waited) {
        for now in ticks() {
            for deadline in ticks().filter(|&deadline| deadline > now) {
                for next in next_words(word, now, deadline) {
                    assert!(
                        next == word || rank(next) > rank(word),
                        "{word:?} went back to {next:?} at {now}"
                    );
                }
            }
        }
    }
}

#[test]
fn debug_shows_what_is_packed() {
    let word = Word::new(42, 2, State::Held);
    assert_eq!(format!("{word:?}"), "Held(2 @ 42)");
    assert_eq!(format!("{:?}", word.frozen()), "Held(2 @ 42, frozen)");
    assert_eq!(format!("{:?}", word.waited().frozen()), "Held(2 @ 42, waited, frozen)");
}
