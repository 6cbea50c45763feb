//! A cache for each thread, without a size limit. A write invalidates the other threads' copies.

use std::collections::{HashMap, HashSet};

use crate::{COUNTED, THREADS};

const LINE_BYTES: usize = 64;

#[derive(Default)]
struct Line {
    /// A bit for each thread that has a copy.
    holders: u64,
    /// The instruction that wrote it last, if a request did.
    writer: Option<usize>,
    /// The instruction that had to fetch it last. It tells false sharing from true.
    fetcher: usize,
    /// The number of counted requests in which it moved.
    moves: usize,
}

#[derive(Default)]
pub(crate) struct Model {
    lines: HashMap<usize, Line>,
    marks: Option<usize>,
    instruction: usize,
    /// The thread of the current request, and the lines that it has moved.
    thread: Option<usize>,
    moved: HashSet<usize>,
    requests: usize,
}

impl Model {
    /// Reads one line of the trace, such as ` L 04a2c040,8`.
    pub(crate) fn read(&mut self, text: &str) {
        let mut words = text.split([' ', ',']).filter(|word| !word.is_empty());
        let (kind, address) = (words.next(), words.next().map(|it| usize::from_str_radix(it, 16)));
        match (kind, address) {
            (Some("marks"), Some(Ok(address))) => self.marks = Some(address),
            (Some("I"), Some(Ok(address))) => self.instruction = address,
            (Some("L"), Some(Ok(address))) => self.access(address, false),
            (Some("S" | "M"), Some(Ok(address))) => self.access(address, true),
            _ => {}
        }
    }

    fn access(&mut self, address: usize, writes: bool) {
        let mark = self.marks.and_then(|marks| address.checked_sub(marks));
        match (mark.filter(|mark| *mark <= COUNTED), self.thread) {
            (Some(mark @ ..THREADS), _) => self.thread = Some(mark),
            // An atomic store shows as several accesses.
            (_, None) => {}
            (Some(end), Some(_)) => {
                self.thread = None;
                let counts = usize::from(end == COUNTED);
                self.requests += counts;
                self.moved.drain().for_each(|at| self.lines.entry(at).or_default().moves += counts);
            }
            (None, Some(thread)) => {
                let (at, me) = (address / LINE_BYTES, 1 << thread);
                let line = self.lines.entry(at).or_default();
                let is_stale = line.writer.is_some() && line.holders & me == 0;
                if is_stale || writes && line.holders & !me != 0 {
                    self.moved.insert(at);
                }
                if is_stale {
                    line.fetcher = self.instruction;
                }
                line.holders = if writes { me } else { line.holders | me };
                line.writer = writes.then_some(self.instruction).or(line.writer);
            }
        }
    }

    pub(crate) fn requests(&self) -> usize {
        self.requests
    }

    pub(crate) fn moves_per_request(&self) -> f64 {
        self.lines.values().map(|line| line.moves).sum::<usize>() as f64 / self.requests as f64
    }

    /// Returns the share of requests that move the busiest line, and the instructions that wrote and fetched it last.
    /// It skips each line whose last writer `is_exempt`.
    pub(crate) fn busiest(&self, is_exempt: impl Fn(usize) -> bool) -> (f64, [usize; 2]) {
        let mut lines = Vec::from_iter(self.lines.values());
        lines.sort_unstable_by_key(|line| line.moves);
        let line = lines.iter().rfind(|line| !line.writer.is_some_and(&is_exempt));
        let line = line.expect("requests use memory");
        (line.moves as f64 / self.requests as f64, [line.writer.unwrap_or(0), line.fetcher])
    }
}
