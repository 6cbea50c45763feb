//! A timeline as trace events, the JSON that Perfetto and the viewer of Chrome open.

use core::fmt::Write;

use crate::monitor::recording::timeline::{Lane, Span, Timeline};

/// Writes a timeline as trace events. Each resource is a thread of the trace, and the requests that waited for it are
/// in further threads below.
#[inline]
pub(crate) fn write(timeline: &Timeline) -> String {
    let mut events = vec![event("M", "process_name", 0, r#""args":{"name":"leases"}"#)];
    if timeline.dropped > 0 {
        let name = format!("{} older entries were dropped", timeline.dropped);
        events.push(event("i", &name, 0, r#""ts":0,"s":"g""#));
    }
    let mut thread = 0;
    for lane in &timeline.lanes {
        let rows = lane.leases.iter().map(|row| (lane.name.clone(), row.as_slice()));
        let waits =
            lane.waits.iter().map(|row| (format!("{}: waiting", lane.name), row.as_slice()));
        let first = thread + 1;
        for (name, spans) in rows.chain(waits) {
            thread += 1;
            let name = format!(r#""args":{{"name":{}}}"#, quoted(&name));
            events.push(event("M", "thread_name", thread, &name));
            let order = format!(r#""args":{{"sort_index":{thread}}}"#);
            events.push(event("M", "thread_sort_index", thread, &order));
            events.extend(spans.iter().map(|span| span_event(timeline, thread, span)));
        }
        events.extend(refusals(timeline, first, lane));
    }
    format!("{{\"displayTimeUnit\":\"ms\",\"traceEvents\":[\n{}\n]}}\n", events.join(",\n"))
}

/// Makes an event of a thread. The process has number 1, and a thread of that number would be shown as its main thread.
#[inline]
fn event(phase: &str, name: &str, thread: usize, rest: &str) -> String {
    let thread = thread + 1;
    format!(r#"{{"ph":"{phase}","name":{},"pid":1,"tid":{thread},{rest}}}"#, quoted(name))
}

#[inline]
fn span_event(timeline: &Timeline, thread: usize, span: &Span) -> String {
    let (from, length) = (span.from.as_micros(), (span.until - span.from).as_micros());
    let at = timeline.clock(span.from);
    let end = span.end.unwrap_or("goes on");
    let mut rest = format!(r#""ts":{from},"dur":{length},"args":{{"began":"{at}","end":"{end}""#);
    if let Some(token) = span.token {
        let renewed = timeline.clock(span.renewed);
        // As text: a reader of JSON may round large numbers.
        rest += &format!(r#","last renewed":"{renewed}","token":"{token}""#);
    }
    event("X", &span.holder, thread, &(rest + "}"))
}

fn refusals(timeline: &Timeline, thread: usize, lane: &Lane) -> impl Iterator<Item = String> {
    lane.refusals.iter().map(move |refusal| {
        let (at, clock) = (refusal.at.as_micros(), timeline.clock(refusal.at));
        let args = format!(r#""args":{{"at":"{clock}","token":"{}"}}"#, refusal.token);
        let name = format!("write refused: {}", refusal.holder);
        event("i", &name, thread, &format!(r#""ts":{at},"s":"t",{args}"#))
    })
}

/// Returns a text as a JSON string.
#[inline]
fn quoted(text: &str) -> String {
    let mut json = String::from('"');
    for c in text.chars() {
        match c {
            '"' | '\\' => json.extend(['\\', c]),
            c if c < ' ' => {
                write!(json, "\\u{:04x}", c as u32).expect("writing to a string does not fail");
            }
            c => json.push(c),
        }
    }
    json.push('"');
    json
}
