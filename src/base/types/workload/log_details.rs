//! The fields of log pages that the frozen encoding has no place for: [`LogLine::is_partial`] and `LogPage::end`.
//!
//! They travel as one more page, for a task id that no task has. Managers pass that page on unread.
//! It has a line for each real page. The line's time is `end` (0 for
//! none), and its text has one bit for each line of that page.

use super::wire::LogPages;
use super::{LogLine, LogPage, LogStream};
use crate::types::ObjectId;

/// For the node that answers a read.
pub fn attach(mut pages: LogPages) -> LogPages {
    let details = |(_, page): &(ObjectId, LogPage)| {
        let byte = |lines: &[LogLine]| lines.iter().rev().fold(0, |bits, line| bits << 1 | u8::from(line.is_partial));
        LogLine::new(page.end.unwrap_or(0), LogStream::Stdout, page.lines.chunks(8).map(byte).collect())
    };
    pages.push((NO_TASK, LogPage::new(pages.iter().map(details).collect(), 0, false)));
    pages
}

/// For the reader. An answer without that page stays as it is.
pub fn detach(mut pages: LogPages) -> LogPages {
    let Some((_, details)) = pages.pop_if(|(id, _)| *id == NO_TASK) else { return pages };
    for ((_, page), details) in pages.iter_mut().zip(details.lines) {
        page.end = Some(details.time_ns).filter(|end| *end > 0);
        for (lines, bits) in page.lines.chunks_mut(8).zip(details.text) {
            for (bit, line) in lines.iter_mut().enumerate() {
                line.is_partial = bits >> bit & 1 == 1;
            }
        }
    }
    pages
}

const NO_TASK: ObjectId = ObjectId(0);

#[cfg(test)]
mod tests {
    use super::*;

    fn transmit(pages: &LogPages) -> LogPages {
        bincode::deserialize(&bincode::serialize(pages).unwrap()).unwrap()
    }

    #[test]
    fn details_pass_through_the_released_encoding() {
        let line = |n: u64| LogLine { is_partial: n % 3 == 1, ..LogLine::new(n, LogStream::Stderr, vec![b'x']) };
        let page = LogPage { end: Some(99), ..LogPage::new((0..19).map(line).collect(), 7, true) };
        let pages = vec![(ObjectId(1), LogPage::default()), (ObjectId(2), page)];
        assert_eq!(detach(transmit(&attach(pages.clone()))), pages);
        let released = transmit(&pages);
        assert_ne!(released, pages);
        assert_eq!(detach(released.clone()), released);
    }
}
