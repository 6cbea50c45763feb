//! One check for each rule.

use core::time::Duration;
use std::time::Instant;

use super::Rule;
use super::bench::{Bench, Checked, Process, Sent};
use crate::grantor::message::Answer;
use crate::grantor::{Grantor, Listed, Payload, Pool, RequestId, Timing};
use crate::id::Token;

/// Checks a rule.
pub(super) fn check<G: Grantor<String>>(rule: Rule, bench: &Bench<'_, G>) -> Checked {
    match rule {
        Rule::DoesNotBlock => does_not_block(bench),
        Rule::FindsItsOwnGrant => finds_its_own_grant(bench),
        Rule::TokensRise => tokens_rise(bench),
        Rule::ServesInOrder => serves_in_order(bench),
        Rule::KeepsPromises => keeps_promises(bench),
        Rule::GrantsWhatExpired => grants_what_expired(bench),
        Rule::ExpiresByItsOwnPromise => expires_by_its_own_promise(bench),
        Rule::ReleasesOnlyItsOwn => releases_only_its_own(bench),
        Rule::StaysReleased => stays_released(bench),
        Rule::ForgetsWhoLeft => forgets_who_left(bench),
        Rule::Revokes => revokes(bench),
        Rule::RevokesGently => revokes_gently(bench),
        Rule::TakesOver => takes_over(bench),
        Rule::FindsHolders => finds_holders(bench),
        Rule::ListsLiveGrants => lists_live_grants(bench),
        Rule::StoresValues => stores_values(bench),
        Rule::KeepsTheNewestValue => keeps_the_newest_value(bench),
        Rule::DrainsByItsPromise => drains_by_its_promise(bench),
        Rule::GrantsPools => grants_permits(bench).and_then(|()| grants_readers_and_writers(bench)),
        Rule::SharesPools => shares_pools(bench),
        Rule::KeepsPins => pins_by_request(bench).and_then(|()| pins_by_renewal(bench)),
    }
}

fn ensure(holds: bool, found: impl FnOnce() -> String) -> Checked {
    if holds { Ok(()) } else { Err(found()) }
}

/// Checks that a message has no response yet. `until` says what the grantor must wait for.
fn ensure_waits<G: Grantor<String>>(sent: &Sent<'_, G>, until: &str) -> Checked {
    let Some((_, answer)) = sent.answer() else { return Ok(()) };
    Err(format!("{} got the response {answer:?}, but must stay pending {until}", sent.what))
}

fn micros(time: Duration) -> u64 {
    time.as_micros() as u64
}

/// Checks that a request was not granted before the promise of another grant was over.
fn ensure_late<G: Grantor<String>>(
    next: &Sent<'_, G>,
    (promised_at, keeps): (u64, Duration),
    after: &str,
) -> Checked {
    let Some((at, Answer::Granted { .. })) = next.answer() else { return Ok(()) };
    let early = (promised_at + micros(keeps)).saturating_sub(at);
    ensure(early == 0, || {
        let early = Duration::from_micros(early);
        format!(
            "the resource was granted again {early:?} before the promise was over, after {after}"
        )
    })
}

fn does_not_block<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (process, key) = (bench.process(), bench.key());
    bench.token(&process.ask("ann", &key))?;
    // The quickest of three: the machine may be busy.
    let times = (0..3).map(|_| {
        let begun = Instant::now();
        let waiting = process.ask("bob", &key);
        let took = begun.elapsed();
        process.release(&waiting);
        took
    });
    let took = times.min().unwrap_or_default();
    let limit = bench.timing.attempt() / 2;
    ensure(took < limit, || format!("`submit` took {took:?} for a request that waits"))
}

fn finds_its_own_grant<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (process, key) = (bench.process(), bench.key());
    let first = process.ask("ann", &key);
    let token = bench.token(&first)?;
    first.repeat();
    let again = bench.token(&first)?;
    ensure(again >= token, || format!("it got token {token}, and {again} when it was repeated"))?;
    let (second, third) = (process.ask("bob", &key), process.ask("carl", &key));
    second.repeat();
    process.release(&first);
    bench.token(&second)?;
    ensure_waits(
        &third,
        "until the request before it is released: a repeated request keeps its place in the queue",
    )?;
    process.release(&second);
    bench.token(&third).map(drop)
}

fn tokens_rise<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let first = one.ask("ann", &key);
    let mut last = bench.token(&first)?;
    let second = two.ask("bob", &key);
    // Requests on different connections can be reordered.
    bench.pass(bench.timing.promise() / 50);
    one.release(&first);
    for (next, before) in [(&second, "a release"), (&one.ask("carl", &key), "an expired grant")] {
        let token = bench.token(next).or_else(|_| {
            bench.pass(bench.timing.promise() * 2);
            bench.token(next)
        })?;
        ensure(token > last, || format!("after {before}, token {token} followed {last}"))?;
        last = token;
    }
    Ok(())
}

fn serves_in_order<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (processes, key) = ([bench.process(), bench.process(), bench.process()], bench.key());
    let mut held = processes[0].ask("ann", &key);
    bench.token(&held)?;
    let mut waiting: Vec<(&Process<G>, Sent<'_, G>)> = Vec::new();
    for name in 0..6 {
        let process = &processes[name % 3];
        waiting.push((process, process.ask(&format!("waiter {name}"), &key)));
        // Requests on different connections can be reordered.
        bench.pass(bench.timing.promise() / 50);
    }
    let mut holder = &processes[0];
    while !waiting.is_empty() {
        holder.release(&held);
        let (process, next) = waiting.remove(0);
        bench.token(&next)?;
        for (_, later) in &waiting {
            ensure_waits(later, "until all earlier requests are released: the queue is FIFO")?;
        }
        (holder, held) = (process, next);
    }
    Ok(())
}

fn keeps_promises<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let (first, keeps) = (one.ask("ann", &key), one.timing.keeps());
    let token = bench.token(&first)?;
    let next = two.ask("bob", &key);
    let mut promised_at = first.at.get();
    for _ in 0..4 {
        bench.pass(keeps / 2);
        let renewal = one.renew(&first, token);
        let kept = bench.answer(&renewal)?;
        ensure_late(&next, (promised_at, keeps), "a renewal")?;
        ensure(matches!(kept, Answer::Kept(_)), || {
            format!("a grant was renewed in time, and the answer was {kept:?}")
        })?;
        promised_at = renewal.at.get();
        // Retry as a client does, or a grantor may drop the waiter before it could be granted too early.
        next.repeat();
    }
    bench.pass(keeps * 2);
    ensure_late(&next, (promised_at, keeps), "the last renewal")
}

fn grants_what_expired<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    bench.token(&one.ask("ann", &key))?;
    let next = two.ask("bob", &key);
    bench.pass(bench.timing.promise() * 2);
    bench.token(&next).map(drop)
}

fn expires_by_its_own_promise<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let long = Timing::new(bench.timing.promise() * 4).map_err(|error| error.to_string())?;
    let (long, short, key) = (bench.process_with(long), bench.process(), bench.key());
    let first = long.ask("ann", &key);
    bench.token(&first)?;
    let next = short.ask("bob", &key);
    bench.pass(bench.timing.promise() * 2);
    let other = short.ask("carl", &key);
    let promised = (first.at.get(), long.timing.keeps());
    ensure_late(&next, promised, "a shorter promise of the one that asked")?;
    ensure_late(&other, promised, "a shorter promise of the one that asked")
}

fn releases_only_its_own<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (process, key) = (bench.process(), bench.key());
    let first = process.ask("ann", &key);
    bench.token(&first)?;
    bench.answer(&process.release(&first))?;
    let second = process.ask("bob", &key);
    let token = bench.token(&second)?;
    for id in [first.id, RequestId::mint()] {
        bench.answer(&process.release_id(id, &key))?;
        let kept = bench.answer(&process.renew(&second, token))?;
        ensure(matches!(kept, Answer::Kept(_)), || {
            format!("a release with another id ended a grant: its renewal was answered {kept:?}")
        })?;
    }
    Ok(())
}

fn stays_released<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (process, key) = (bench.process(), bench.key());
    let first = process.ask("ann", &key);
    let token = bench.token(&first)?;
    bench.answer(&process.release(&first))?;
    let late = bench.answer(&process.renew(&first, token))?;
    ensure(late == Answer::Over, || format!("a renewal after the release was answered {late:?}"))?;
    bench.token(&process.ask_if_free("bob", &key)).map(drop)
}

fn forgets_who_left<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (process, key) = (bench.process(), bench.key());
    let first = process.ask("ann", &key);
    bench.token(&first)?;
    let (left, next) = (process.ask("bob", &key), process.ask("carl", &key));
    bench.answer(&process.release(&left))?;
    process.release(&first);
    bench.token(&next).map(drop)
}

fn revokes<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let first = one.ask("ann", &key);
    let token = bench.token(&first)?;
    let revoked = two.revoke(&key, token, bench.timing.promise() * 4);
    bench.pass(bench.timing.promise() / 10);
    // The holder may go on for the whole grace, though it is longer than the promise.
    let mut passed = Duration::ZERO;
    while passed < bench.timing.promise() * 2 {
        let renewed = bench.answer(&one.renew(&first, token))?;
        let Answer::Revoked { keeps, .. } = renewed else {
            return Err(format!("the renewal of a revoked grant was answered {renewed:?}"));
        };
        let step = (keeps / 2).clamp(bench.timing.promise() / 10, bench.timing.promise() * 2);
        bench.pass(step);
        passed += step;
    }
    let taken = two.ask_if_free("bob", &key);
    let refused = bench.answer(&taken)?;
    ensure(matches!(refused, Answer::Held(_)), || {
        format!("during the grace of a revocation, another request was answered {refused:?}")
    })?;
    ensure_waits(&revoked, "until the holder releases the grant or the grace period ends")?;
    one.release(&first);
    let over = bench.answer(&revoked)?;
    ensure(over == Answer::Over, || format!("a revocation was answered {over:?}"))
}

fn drains_by_its_promise<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let first = one.ask("ann", &key);
    let token = bench.token(&first)?;
    let _revoked = two.revoke(&key, token, bench.timing.promise() * 1_000);
    bench.pass(bench.timing.promise() / 2);
    let renewal = one.renew(&first, token);
    match bench.answer(&renewal)? {
        Answer::Revoked { left, keeps } if keeps < left => {
            let next = two.ask("bob", &key);
            bench.pass(bench.timing.promise() * 2);
            bench.token(&next)?;
            ensure_late(&next, (renewal.at.get(), keeps), "a renewal during a grace")
        }
        _ => bench.answer(&one.release(&first)).map(drop),
    }
}

fn revokes_gently<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let first = one.ask("ann", &key);
    let token = bench.token(&first)?;
    let next = two.ask("bob", &key);
    two.revoke(&key, token, Duration::ZERO);
    bench.pass(bench.timing.promise() * 2);
    ensure_late(&next, (first.at.get(), one.timing.keeps()), "a revocation")
}

fn takes_over<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let former = one.ask("node 1", &key);
    let token = bench.token(&former)?;
    let waiting = two.ask("node 2", &key);
    let other = bench.answer(&two.take_over("node 3", &key))?;
    ensure(matches!(other, Answer::Held(_)), || {
        format!("a holder of another name wanted to take over, and was answered {other:?}")
    })?;
    let new = bench.token(&two.take_over("node 1", &key))?;
    ensure(new > token, || format!("token {new} took over from {token}"))?;
    ensure_waits(
        &waiting,
        "until the new holder releases the grant: a takeover does not free the resource",
    )?;
    let learned = bench.answer(&one.renew(&former, token))?;
    ensure(learned == Answer::Taken, || format!("the former holder was answered {learned:?}"))
}

fn pins_by_request<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, key) = (bench.process(), bench.key());
    let pinned = one.ask_as("node 1", &key, |ask| ask.pins = true);
    let token = bench.token(&pinned)?;
    ensure_pinned(bench, &one, &key, &pinned, token)
}

fn pins_by_renewal<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, key) = (bench.process(), bench.key());
    let former = one.ask("node 1", &key);
    let former_token = bench.token(&former)?;
    let pinned = one.take_over("node 1", &key);
    let token = bench.token(&pinned)?;
    let answer = bench.answer(&one.pin(&pinned, former_token))?;
    ensure(answer == Answer::Taken, || {
        format!("a pin with the token of an earlier grant was answered {answer:?}: respond `taken`")
    })?;
    let answer = bench.answer(&one.pin(&pinned, token))?;
    ensure(matches!(answer, Answer::Kept(_)), || format!("a pin was answered {answer:?}"))?;
    ensure_pinned(bench, &one, &key, &pinned, token)
}

/// Checks how a pinned grant of "node 1" passes to a holder of the same name.
fn ensure_pinned<G: Grantor<String>>(
    bench: &Bench<'_, G>,
    one: &Process<G>,
    key: &str,
    pinned: &Sent<'_, G>,
    token: Token,
) -> Checked {
    let (two, three) = (bench.process(), bench.process());
    let waiting = three.ask("node 2", key);
    let answer = bench.answer(&two.take_over("node 1", key))?;
    ensure(matches!(answer, Answer::Held(_)), || {
        format!(
            "a takeover of a pinned grant was answered {answer:?}: respond `held` if it does not queue"
        )
    })?;
    let renewal = one.renew(pinned, token);
    let answer = bench.answer(&renewal)?;
    ensure(matches!(answer, Answer::Kept(_)), || {
        format!("after a rejected takeover, a renewal was answered {answer:?}")
    })?;

    let next = two.ask_as("node 1", key, |ask| {
        ask.queues = true;
        ask.takes_over = true;
    });
    bench.pass(bench.timing.promise() / 2);
    let answer = bench.answer(&one.renew(pinned, token))?;
    ensure(!matches!(answer, Answer::Kept(_)), || {
        "a pinned grant was renewed while a takeover waited: revoke it".to_owned()
    })?;
    bench.pass(bench.timing.promise() * 3 / 4);
    ensure_waits(&waiting, "until the takeover of a pinned grant has had its turn")?;
    bench.token(&next)?;
    ensure_late(&next, (renewal.at.get(), one.timing.keeps()), "a takeover of a pinned grant")?;

    let answer = bench.answer(&one.take_over("node 1", key))?;
    ensure(matches!(answer, Answer::Granted { .. }), || {
        format!("a takeover of the next grant was answered {answer:?}: a pin ends with its grant")
    })
}

fn finds_holders<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let free = bench.answer(&two.find(&key))?;
    ensure(free == Answer::NotHeld, || format!("for a free resource, the answer was {free:?}"))?;
    let token = bench.token(&one.ask("ann", &key))?;
    let found = bench.answer(&two.find(&key))?;
    ensure(found == Answer::HeldBy("ann".into(), token), || {
        format!("ann holds the resource with token {token}, and the answer was {found:?}")
    })
}

fn lists_live_grants<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, stem) = (bench.process(), bench.process(), bench.key());
    // The last two keys match only if the prefix is read as a pattern, or without regard to case.
    let prefix = format!("{stem}/a_%");
    let keys = ["a_%", "a_%/~", "abc", "A_%"].map(|rest| format!("{stem}/{rest}"));
    let asks = keys.each_ref().map(|key| one.ask("ann", key));
    let mut held = Vec::new();
    for (key, ask) in keys.iter().zip(&asks) {
        held.push(Listed::new(ask.id.get(), key.clone(), "ann", bench.token(ask)?));
    }
    let expect = |expected: &[Listed], when: &str| {
        let found = bench.list(&two, &prefix)?;
        ensure(found == expected, || format!("{when}, expected {expected:?}, but listed {found:?}"))
    };
    let waiting = two.ask("bob", &keys[0]);
    expect(&held[..2], "with two grants and a waiter")?;
    bench.answer(&two.release(&waiting))?;
    bench.answer(&one.release(&asks[1]))?;
    expect(&held[..1], "after a release")?;
    bench.pass(bench.timing.promise() * 3 / 2);
    expect(&[], "after the promise expired")
}

/// Checks that `key` is listed with a value.
fn ensure_value<G: Grantor<String>>(
    bench: &Bench<'_, G>,
    process: &Process<G>,
    key: &str,
    expected: Option<&[u8]>,
) -> Checked {
    let listed = bench.list(process, key)?;
    let found = listed.iter().find(|grant| grant.key == key).ok_or("a grant is not listed")?;
    let brief = |value: Option<&[u8]>| match value {
        Some(bytes) => format!("{} bytes ({:.32})", bytes.len(), bytes.escape_ascii().to_string()),
        None => "no value".to_owned(),
    };
    let found = found.value.as_deref();
    ensure(found == expected, || {
        format!("expected {}, but listed {}", brief(expected), brief(found))
    })
}

fn stores_values<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let longest: Vec<u8> = (0..=u8::MAX).cycle().take(Payload::MAX_LEN).collect();
    let first = one.ask_with("ann", &key, &longest);
    bench.token(&first)?;
    let second = two.ask_with("bob", &key, b"");
    ensure_value(bench, &two, &key, Some(&longest))?;
    one.release(&first);
    bench.token(&second)?;
    ensure_value(bench, &one, &key, Some(b""))?;
    bench.token(&one.take_over("bob", &key))?;
    ensure_value(bench, &two, &key, None)
}

fn keeps_the_newest_value<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (one, two, key) = (bench.process(), bench.process(), bench.key());
    let first = one.ask_with("ann", &key, b"version 1");
    let token = bench.token(&first)?;
    let set = |version: u64| {
        let value = Payload::new(version, format!("version {version}").into_bytes());
        bench.answer(&one.renew_with(&first, token, value))
    };
    set(3)?;
    set(2)?;
    bench.answer(&one.renew(&first, token))?;
    first.repeat();
    bench.token(&first)?;
    ensure_value(bench, &two, &key, Some(b"version 3"))?;
    two.revoke(&key, token, bench.timing.promise() * 4);
    bench.pass(bench.timing.promise() / 10);
    set(4)?;
    ensure_value(bench, &two, &key, Some(b"version 4"))?;
    // Versions count per grant, and a late renewal must not write to the next grant.
    one.release(&first);
    bench.token(&two.ask_with("bob", &key, b"next grant"))?;
    set(5)?;
    ensure_value(bench, &two, &key, Some(b"next grant"))
}

/// Waits until a request has a slot, and returns the slot's key and the token.
fn slot<G: Grantor<String>>(
    bench: &Bench<'_, G>,
    gate: &str,
    sent: &Sent<'_, G>,
) -> Checked<(String, Token)> {
    match bench.answer(sent)? {
        Answer::Granted { token, slot: Some(slot), .. } => Ok((Pool::slot_key(gate, slot), token)),
        other => Err(format!("expected a slot, but the answer was {other:?}")),
    }
}

fn ensure_held<G: Grantor<String>>(bench: &Bench<'_, G>, sent: &Sent<'_, G>, why: &str) -> Checked {
    let answer = bench.answer(sent)?;
    ensure(matches!(answer, Answer::Held(_)), || format!("{why}, but the answer was {answer:?}"))
}

fn grants_permits<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (process, gate) = (bench.process(), format!("permit/{}/gate", bench.key()));
    let ask = |queues| process.ask_pool(&gate, Pool::Permit { limit: 2 }, queues);
    let [first, second, third, fourth] = [true, false, true, true].map(ask);
    let (held, other) = (slot(bench, &gate, &first)?, slot(bench, &gate, &second)?);
    ensure(held.0 != other.0, || format!("two permits have {}", held.0))?;
    ensure_held(bench, &ask(false), "until one of the permits is released")?;
    first.repeat();
    let again = slot(bench, &gate, &first)?;
    ensure(again.0 == held.0, || {
        format!("a request had {held:?}, and {again:?} when it was repeated")
    })?;
    process.release_id(first.id, &held.0);
    let next = slot(bench, &gate, &third)?;
    ensure(next.0 == held.0 && next.1 > held.1, || format!("{next:?} followed {held:?}"))?;
    ensure_waits(&fourth, "all permits are taken")
}

fn grants_readers_and_writers<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (process, gate) = (bench.process(), format!("shared/{}/gate", bench.key()));
    let [first, second, writer, third, fourth] =
        [Pool::Shared, Pool::Shared, Pool::Exclusive, Pool::Shared, Pool::Shared]
            .map(|pool| process.ask_pool(&gate, pool, true));
    let mut last = slot(bench, &gate, &first)?.1;
    for reader in [&second, &first] {
        let (key, token) = slot(bench, &gate, reader)?;
        ensure_held(bench, &process.ask_pool(&gate, Pool::Shared, false), "a writer waits")?;
        ensure_waits(&writer, "until all earlier readers have released their slots")?;
        process.release_id(reader.id, &key);
        last = last.max(token);
    }
    let token = bench.token(&writer)?;
    ensure_waits(&third, "until the writer before it releases the gate")?;
    process.release(&writer);
    let next = slot(bench, &gate, &third)?.1.min(slot(bench, &gate, &fourth)?.1);
    ensure(last < token && token < next, || {
        format!("a writer has {token}, between readers with {last} and {next}")
    })
}

fn shares_pools<G: Grantor<String>>(bench: &Bench<'_, G>) -> Checked {
    let (process, gate) = (bench.process(), format!("shared/{}/gate", bench.key()));
    let reader = process.ask_pool(&gate, Pool::Shared, true);
    let (key, _) = slot(bench, &gate, &reader)?;
    ensure_held(bench, &process.ask_if_free("bob", &key), "a reader has the slot")?;
    // By the gate's key, as a client does that has not learned of the slot.
    bench.answer(&process.release(&reader))?;
    for (key, pool) in [(&key, Pool::Exclusive), (&gate, Pool::Shared)] {
        let plain = process.ask_if_free("bob", key);
        bench.token(&plain)?;
        ensure_held(
            bench,
            &process.ask_pool(&gate, pool, false),
            "a plain request has a part of the pool",
        )?;
        bench.answer(&process.release(&plain))?;
    }
    Ok(())
}
