//! What the protocol asks of the header fields of requests (RFC 9113, sections 8.2 and 8.3).

use super::hpack::Fields;

/// The fields are not those of a request.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Malformed;

/// Fields that speak of one connection, which HTTP/2 does in other ways.
const OF_CONNECTION: [&[u8]; 5] =
    [b"connection", b"proxy-connection", b"keep-alive", b"transfer-encoding", b"upgrade"];

/// Checks the fields of a request. Returns the length of its body if it is announced.
pub(super) fn check(fields: &Fields) -> Result<Option<u64>, Malformed> {
    let mut announced = None;
    let [mut has_method, mut has_scheme, mut has_path, mut has_authority] = [false; 4];
    let mut is_head = true;
    for (name, value) in fields.iter() {
        if name.first() == Some(&b':') {
            let is_known = match name {
                b":method" => &mut has_method,
                b":scheme" => &mut has_scheme,
                b":path" => &mut has_path,
                b":authority" => &mut has_authority,
                _ => return Err(Malformed),
            };
            if !is_head || std::mem::replace(is_known, true) || name == b":path" && value.is_empty()
            {
                return Err(Malformed);
            }
            continue;
        }
        is_head = false;
        if !is_regular(name, value) {
            return Err(Malformed);
        }
        if name == b"content-length" {
            let length = std::str::from_utf8(value).ok().and_then(|text| text.parse().ok());
            let length: u64 = length.ok_or(Malformed)?;
            if announced.is_some_and(|before| before != length) {
                return Err(Malformed);
            }
            announced = Some(length);
        }
    }
    if has_method && has_scheme && has_path { Ok(announced) } else { Err(Malformed) }
}

pub(super) fn check_trailers(fields: &Fields) -> bool {
    fields.iter().all(|(name, value)| is_regular(name, value))
}

fn is_regular(name: &[u8], value: &[u8]) -> bool {
    !name.is_empty()
        && name[0] != b':'
        && !name.iter().any(u8::is_ascii_uppercase)
        && !OF_CONNECTION.contains(&name)
        && (name != b"te" || value == b"trailers")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_requests_pass() {
        let get = [(":method", "GET"), (":scheme", "http"), (":path", "/")];
        let check = |fields: &[(&str, &str)]| {
            let mut list = Fields::default();
            for (name, value) in fields {
                list.push(name.as_bytes(), value.as_bytes());
            }
            check(&list)
        };
        let with = |more: &[(&'static str, &'static str)]| check(&[&get[..], more].concat());
        assert_eq!(with(&[]), Ok(None));
        assert_eq!(with(&[(":authority", "#initially=[a]"), ("te", "trailers")]), Ok(None));
        assert_eq!(with(&[("content-length", "7"), ("content-length", "7")]), Ok(Some(7)));
        for wrong in [
            &[("content-length", "7"), ("content-length", "8")][..],
            &[("content-length", "x")],
            &[("a", "b"), (":authority", "c")],
            &[(":path", "/again")],
            &[(":status", "200")],
            &[("A", "b")],
            &[("", "b")],
            &[("connection", "close")],
            &[("te", "gzip")],
        ] {
            assert_eq!(with(wrong), Err(Malformed), "{wrong:?}");
        }
        assert_eq!(check(&get[1..]), Err(Malformed));
        assert_eq!(check(&[get[0], get[1], (":path", "")]), Err(Malformed));
    }
}
