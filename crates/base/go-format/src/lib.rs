//! Go's formats: durations, times, numbers, sizes, quoted strings and JSON, written and read as etcd does it.
//!
//! Whatever of them a user can see or type goes through here: flags, log lines, the output of the
//! tools.

pub mod bidi;
pub mod duration;
pub mod json;
pub mod number;
pub mod quote;
pub mod size;
pub mod stray;
pub mod time;

/// An error of the operating system in Go's spelling, such as `no such file or directory`: in lower case and without
/// the number. Other errors keep their text.
pub fn os_error(error: &std::io::Error) -> String {
    let text = error.to_string();
    if error.raw_os_error().is_none() {
        return text;
    }
    let mut letters = text.split(" (os error").next().unwrap_or_default().chars();
    letters.next().into_iter().flat_map(char::to_lowercase).chain(letters).collect()
}

#[cfg(test)]
mod tests {
    use std::io;

    use super::*;

    #[test]
    fn errors_of_the_system_have_no_number() {
        assert_eq!(os_error(&io::Error::from_raw_os_error(2)), "no such file or directory");
        assert_eq!(
            os_error(&io::Error::other("Some reason (os error 2)")),
            "Some reason (os error 2)"
        );
    }
}
