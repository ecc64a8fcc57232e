//! As much of DER as certificates and keys need: elements of tag, length, contents.

// Tags, with the bits for class and construction.
pub(crate) const BOOLEAN: u8 = 0x01;
/// A number.
pub(crate) const INTEGER: u8 = 0x02;
/// Bits, such as a key or a signature.
pub(crate) const BIT_STRING: u8 = 0x03;
/// Bytes.
pub(crate) const OCTET_STRING: u8 = 0x04;
pub(crate) const OID: u8 = 0x06;
/// Elements in a fixed order.
pub(crate) const SEQUENCE: u8 = 0x30;
/// Elements in any order.
pub(crate) const SET: u8 = 0x31;
/// Of a certificate.
pub(crate) const VERSION: u8 = 0xa0;

/// Elements of DER, one after the other. Ends at what is none: [`Self::is_at_end`] tells whether it has read everything.
#[derive(Debug, Clone)]
pub(crate) struct Elements<'a>(pub(crate) &'a [u8]);

impl<'a> Iterator for Elements<'a> {
    /// Tag and content.
    type Item = (u8, &'a [u8]);

    fn next(&mut self) -> Option<Self::Item> {
        let [tag, length, rest @ ..] = self.0 else { return None };
        // The tag continues in the next byte. X.509 has no such tags.
        if tag & 0x1f == 0x1f {
            return None;
        }
        let (length, rest) = match *length {
            short @ ..0x80 => (usize::from(short), rest),
            long => {
                let (digits, rest) = rest.split_at_checked(usize::from(long & 0x7f))?;
                let length = digits.iter().fold(0, |sum, digit| sum << 8 | usize::from(*digit));
                // DER takes the shortest form.
                let is_shortest = digits.first().is_some_and(|digit| *digit != 0) && length >= 0x80;
                if digits.len() > 4 || !is_shortest {
                    return None;
                }
                (length, rest)
            }
        };
        let (content, rest) = rest.split_at_checked(length)?;
        self.0 = rest;
        Some((*tag, content))
    }
}

impl<'a> Elements<'a> {
    /// The content of the next element, which must have this tag.
    pub(crate) fn expect_tag(&mut self, tag: u8) -> Option<&'a [u8]> {
        self.next().filter(|(found, _)| *found == tag).map(|(_, content)| content)
    }

    /// As [`Self::expect_tag`], but what has another tag is left for later.
    pub(crate) fn skip_tag(&mut self, tag: u8) -> Option<&'a [u8]> {
        let mut ahead = self.clone();
        let content = ahead.expect_tag(tag)?;
        *self = ahead;
        Some(content)
    }

    /// An optional element. Unlike [`Self::skip_tag`], this does not take a malformed element for
    /// an absent one, which would drop the restrictions in it.
    #[allow(clippy::option_option, reason = "the outer one tells whether it could be read")]
    pub(crate) fn optional(&mut self, tag: u8) -> Option<Option<&'a [u8]>> {
        if self.0.first() == Some(&tag) { self.expect_tag(tag).map(Some) } else { Some(None) }
    }

    /// An object identifier whose arcs have at most 31 bits, as Go requires outside of policies.
    pub(crate) fn oid(&mut self) -> Option<&'a [u8]> {
        let is_small = |arc: &[u8]| arc.len() < 5 || (arc.len() == 5 && arc[0] < 0x88);
        self.large_oid().filter(|oid| arcs(oid).all(is_small))
    }

    /// An object identifier in its shortest encoding, so that equal identifiers have equal bytes.
    pub(crate) fn large_oid(&mut self) -> Option<&'a [u8]> {
        let oid = self.expect_tag(OID)?;
        (*oid.last()? < 0x80 && arcs(oid).all(|arc| arc[0] != 0x80)).then_some(oid)
    }

    /// The one element that there is, which must have this tag.
    pub(crate) fn only(mut self, tag: u8) -> Option<&'a [u8]> {
        self.expect_tag(tag).filter(|_| self.is_at_end())
    }

    /// Whether all of it has been read.
    pub(crate) fn is_at_end(&self) -> bool {
        self.0.is_empty()
    }
}

fn arcs(oid: &[u8]) -> impl Iterator<Item = &[u8]> {
    oid.split_inclusive(|byte| *byte < 0x80)
}

/// The bytes of a bit string. None if it does not end with a whole byte.
pub(crate) fn bits(content: &[u8]) -> Option<&[u8]> {
    content.split_first().filter(|(unused, _)| **unused == 0).map(|(_, bytes)| bytes)
}

/// Writes an element.
pub(crate) fn element(tag: u8, content: &[u8]) -> Vec<u8> {
    let length = content.len().to_be_bytes();
    let digits = &length[length.iter().take_while(|digit| **digit == 0).count()..];
    let mut element = vec![tag];
    match digits {
        [] => element.push(0),
        [short @ ..0x80] => element.push(*short),
        long => {
            element.push(0x80 | u8::try_from(long.len()).expect("a length has at most 8 bytes"));
            element.extend(long);
        }
    }
    element.extend(content);
    element
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn lengths_take_one_byte_or_more() {
        let mut long = vec![OCTET_STRING, 0x82, 0x01, 0x00];
        long.extend([7; 256]);
        long.extend([INTEGER, 1, 5]);
        let mut elements = Elements(&long);
        assert_eq!(elements.next().unwrap().1.len(), 256);
        assert_eq!(elements.skip_tag(SEQUENCE), None);
        assert_eq!(elements.skip_tag(INTEGER), Some(&[5][..]));
        assert_eq!(elements.next(), None);
        for length in [0, 1, 127, 128, 256, 70_000] {
            let content = vec![1; length];
            assert_eq!(
                Elements(&element(SEQUENCE, &content)).next(),
                Some((SEQUENCE, &content[..]))
            );
        }
        let too_long = [&[INTEGER, 0x85, 0, 0, 0, 0, 1, 9][..], &[INTEGER, 0x81, 1, 9]];
        for broken in [&[INTEGER][..], &[INTEGER, 2, 1]].into_iter().chain(too_long) {
            assert_eq!(Elements(broken).next(), None, "{broken:?}");
        }
    }
}
