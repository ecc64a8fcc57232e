//! What keys and values may be given as.

use std::borrow::Cow;

use bytes::{Bytes, BytesMut};

/// Keys and values: anything that is bytes or text, owned or borrowed. What is owned is not copied.
///
/// ```
/// use bytes::Bytes;
/// use retcd_client::Put;
///
/// let (name, number) = (String::from("host/7"), 7);
/// Put::new(&name, "here");
/// Put::new(&name[..4], b"bytes");
/// Put::new(name, format!("number {number}"));
/// Put::new(Bytes::from_static(b"neither copied nor allocated"), vec![0; 8]);
/// ```
pub trait IntoBytes {
    /// The bytes.
    fn into_bytes(self) -> Bytes;
}

impl<T: AsRef<[u8]> + ?Sized> IntoBytes for &T {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(self.as_ref())
    }
}

impl<const LEN: usize> IntoBytes for [u8; LEN] {
    fn into_bytes(self) -> Bytes {
        Bytes::copy_from_slice(&self)
    }
}

macro_rules! owned {
    ($($owned:ty),*) => {
        $(impl IntoBytes for $owned {
            fn into_bytes(self) -> Bytes {
                self.into()
            }
        })*
    };
}

owned!(Bytes, BytesMut, String, Vec<u8>, Box<[u8]>);

impl IntoBytes for Cow<'_, str> {
    fn into_bytes(self) -> Bytes {
        self.into_owned().into()
    }
}

impl IntoBytes for Cow<'_, [u8]> {
    fn into_bytes(self) -> Bytes {
        self.into_owned().into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_is_owned_is_not_copied() {
        let text = String::from("some text");
        let place = text.as_ptr();
        assert_eq!(IntoBytes::into_bytes(text).as_ptr(), place);
        let shared = Bytes::from(vec![1; 100]);
        assert_eq!(shared.clone().into_bytes().as_ptr(), shared.as_ptr());
    }

    #[test]
    fn all_kinds_of_text_and_bytes_are_the_same() {
        let text = String::from("ab");
        let all = [
            text.as_str().into_bytes(),
            (&text).into_bytes(),
            (&&text[..]).into_bytes(),
            b"ab".into_bytes(),
            (*b"ab").into_bytes(),
            Cow::Borrowed("ab").into_bytes(),
            Cow::Borrowed(&b"ab"[..]).into_bytes(),
            IntoBytes::into_bytes(text),
        ];
        assert!(all.iter().all(|bytes| bytes == "ab"), "{all:?}");
    }
}
