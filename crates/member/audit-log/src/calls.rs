//! [`Calls`]: the unformatted data of finished calls.
//!
//! Client threads only copy the data. Formatting there would take several times as long as in batches, because of cache misses.

use std::time::{Duration, Instant};

use retcd_api::error::Code;

use crate::line::Line;
use crate::prefetch::prefetch;
use crate::subject::{Operation, Subject};
use crate::text::TEXT_BYTES_MAX;

#[derive(Default)]
pub(crate) struct Calls {
    heads: Vec<Head>,
    /// For each call its user, address, keys with their range ends, names and error message; each with a `u16` length prefix.
    texts: Vec<u8>,
    /// The operations of all transactions, one per range.
    operations: Vec<Operation>,
    details: Vec<u8>,
}

/// The fixed-size fields of a log line.
struct Head {
    started: Instant,
    took: Duration,
    revision: i64,
    id: Option<(&'static str, u64)>,
    ranges: u32,
    omitted: u32,
    names: u8,
    method: &'static str,
    details_len: usize,
    has_operations: bool,
    succeeded: Option<bool>,
    code: Option<Code>,
}

impl Calls {
    pub(crate) fn is_empty(&self) -> bool {
        self.heads.is_empty()
    }

    pub(crate) fn bytes(&self) -> usize {
        size_of_val(&*self.heads)
            + self.texts.len()
            + size_of_val(&*self.operations)
            + self.details.len()
    }

    pub(crate) fn clear(&mut self) {
        self.heads.clear();
        self.texts.clear();
        self.operations.clear();
        self.details.clear();
    }

    #[inline]
    pub(crate) fn push(&mut self, line: &Line<'_>) {
        let Line { started, took, user, address, method, subject, details, revision, error } =
            *line;
        let (mut ranges, mut names) = (0, 0);
        self.push_text(user);
        self.push_text(address);
        for (key, end) in subject.ranges() {
            self.push_text(key);
            self.push_text(end);
            ranges += 1;
        }
        for name in &subject.names {
            self.push_text(name);
            names += 1;
        }
        if let Some((_, message)) = error {
            self.push_text(message);
        }
        let (id, succeeded, code) = (subject.id, subject.succeeded, error.map(|(code, _)| code));
        self.operations.extend_from_slice(&subject.operations);
        self.details.extend_from_slice(details);
        let omitted = subject.omitted;
        self.heads.push(Head {
            started,
            took,
            revision,
            id,
            ranges,
            omitted,
            names,
            method,
            details_len: details.len(),
            has_operations: !subject.operations.is_empty(),
            succeeded,
            code,
        });
        prefetch(self.heads.as_ptr_range().end.wrapping_add(1));
        prefetch(self.heads.as_ptr_range().end.wrapping_add(2));
        prefetch(self.texts.as_ptr_range().end.wrapping_add(64));
    }

    /// Copies up to one byte more than the limit, so that the formatter can tell that the text was truncated.
    #[inline]
    #[allow(clippy::cast_possible_truncation, reason = "the text is cut before")]
    fn push_text(&mut self, text: &[u8]) {
        let len = text.len().min(TEXT_BYTES_MAX + 1);
        self.texts.extend_from_slice(&(len as u16).to_le_bytes());
        if len > 0 {
            self.texts.extend_from_slice(&text[..len]);
        }
    }

    pub(crate) fn for_each(&self, mut take: impl FnMut(&Line<'_>)) {
        let mut rest = &self.texts[..];
        let mut next = || {
            let (len, after) = rest.split_first_chunk().expect("the head has counted the texts");
            let text;
            (text, rest) = after.split_at(u16::from_le_bytes(*len).into());
            text
        };
        let (mut operations, mut details) = (self.operations.iter(), &self.details[..]);
        for head in &self.heads {
            let Head { started, took, revision, method, .. } = *head;
            let details = details.split_off(..head.details_len).expect("the head has the length");
            let (user, address, mut subject) = (next(), next(), Subject::default());
            (0..head.ranges).for_each(|_| subject.add_range((next(), next())));
            (0..head.names).for_each(|_| subject.names.push(next()));
            (subject.id, subject.succeeded, subject.omitted) =
                (head.id, head.succeeded, head.omitted);
            if head.has_operations {
                subject.operations.extend(operations.by_ref().take(head.ranges as usize));
            }
            let error = head.code.map(|code| (code, next()));
            let subject = &subject;
            take(&Line { started, took, user, address, method, subject, details, revision, error });
        }
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::line::Formatter;
    use super::*;

    fn text() -> impl Strategy<Value = Vec<u8>> {
        let len = prop_oneof![0..3_usize, TEXT_BYTES_MAX - 1..TEXT_BYTES_MAX + 3, Just(70_000)];
        (b'a'..=b'z', len).prop_map(|(byte, len)| vec![byte; len])
    }

    proptest! {
        #[test]
        fn a_copy_gives_the_same_line(
            ranges in prop::collection::vec((text(), text()), 0..4),
            names in prop::collection::vec(text(), 0..3),
            user in text(),
            message in prop::option::of(text()),
            id: Option<u64>,
            succeeded: Option<bool>,
        ) {
            let mut subject = Subject::default();
            for (key, end) in &ranges { subject.add_range((key, end)); }
            subject.names.extend(names.iter().map(Vec::as_slice));
            (subject.id, subject.succeeded) = (id.map(|id| ("lease", id)), succeeded);
            let error = message.as_deref().map(|message| (Code::Aborted, message));
            let lines = [Line { user: &user, error, details: b",\"ttl\":1", ..Line::example(&subject) }, Line::example(&subject)];
            let (mut calls, mut formatter) = (Calls::default(), Formatter::now());
            let (mut direct, mut copied) = (Vec::new(), Vec::new());
            for line in &lines {
                formatter.append(line, &mut direct);
                calls.push(line);
            }
            calls.for_each(|line| formatter.append(line, &mut copied));
            prop_assert_eq!(String::from_utf8(direct), String::from_utf8(copied));
        }
    }
}
