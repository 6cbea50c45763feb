//! A short list of hashes and positions, which nearly always fits into one cache line.

use core::mem;

use crate::collections::shrink::Shrink;

/// The number of links that a bucket stores without an allocation.
const INLINE: usize = 7;

/// Leads to an entry.
#[derive(Clone, Copy, Default, PartialEq)]
pub(super) struct Link {
    /// The lower half of the entry's hash.
    pub(super) hash: u32,
    pub(super) at: u32,
}

/// Links in order of insertion.
#[repr(align(64))]
pub(super) enum Bucket {
    Inline { len: u8, links: [Link; INLINE] },
    Spilled(Vec<Link>),
}

const _: () = assert!(size_of::<Bucket>() == 64);

impl Default for Bucket {
    #[inline]
    fn default() -> Self {
        Self::Inline { len: 0, links: [Link::default(); INLINE] }
    }
}

impl Bucket {
    #[inline(always)]
    pub(super) fn links(&self) -> &[Link] {
        match self {
            Self::Inline { len, links } => &links[..usize::from(*len)],
            Self::Spilled(links) => links,
        }
    }

    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn push(&mut self, link: Link) {
        match self {
            Self::Inline { len, links } if usize::from(*len) < INLINE => {
                links[usize::from(*len)] = link;
                *len += 1;
            }
            _ => self.push_spilled(link),
        }
    }

    #[cold]
    fn push_spilled(&mut self, link: Link) {
        match self {
            Self::Inline { links, .. } => *self = Self::Spilled([&links[..], &[link]].concat()),
            Self::Spilled(links) => links.push(link),
        }
    }

    /// Removes a link that is in the bucket.
    #[cfg_attr(not(debug_assertions), inline(always))]
    pub(super) fn remove(&mut self, link: Link) {
        let Self::Inline { len, links } = self else { return self.remove_spilled(link) };
        *len -= 1;
        // From the back, each link takes the place of the one before, until that is the one to remove.
        let mut offset = usize::from(*len);
        let mut displaced = links[offset];
        while displaced.at != link.at {
            offset -= 1;
            mem::swap(&mut displaced, &mut links[offset]);
        }
    }

    #[cold]
    fn remove_spilled(&mut self, link: Link) {
        let Self::Spilled(links) = self else { unreachable!("the caller found it spilled") };
        links.remove(links.iter().position(|other| *other == link).expect("it is in the bucket"));
        links.shrink_beyond(4 * INLINE);
        // Not as soon as they fit, so that a length that varies a little allocates nothing.
        if links.len() <= INLINE / 2 {
            let mut inline = Self::default();
            links.iter().for_each(|link| inline.push(*link));
            *self = inline;
        }
    }

    /// Moves the links whose hashes have `bit` to a new bucket.
    #[inline]
    pub(super) fn split_off(&mut self, bit: u32) -> Self {
        let mut halves = [Self::default(), Self::default()];
        for link in self.links() {
            halves[usize::from(link.hash & bit != 0)].push(*link);
        }
        let [kept, moved] = halves;
        *self = kept;
        moved
    }
}
