//! Keys and values for `--decode`, `--diff` and `history`, escaped if stdout is a terminal.

use retcd_api::mvccpb::KeyValue;
use retcd_go_format::bidi;
use retcd_values::{Format, Options, Readable};

use crate::print::{escape, printable};

/// The value of a key in readable form, without a newline at the end. Why it cannot be decoded goes to stderr.
pub(crate) fn text(kv: &KeyValue, shows_managed_fields: bool) -> (String, Format) {
    let value = Readable::new(&kv.value);
    if value.format() == Format::Binary && !value.summary().is_empty() {
        let key = printable(&kv.key);
        let note = format!("the value of {} is {}", bidi::escape(&key), value.summary());
        eprintln!("{}", escape::for_stderr(&note));
    }
    let options = Options { revision: kv.mod_revision, shows_managed_fields, hides_secrets: false };
    (escape::for_stdout(&value.text(options)).into_owned(), value.format())
}

/// What has changed since the `old` version, one line each. Without one everything is new.
pub(crate) fn changes(old: Option<&KeyValue>, new: &KeyValue) -> Vec<String> {
    let old = old.map(|old| Readable::new(&old.value));
    let lines = Readable::new(&new.value).changes(old.as_ref(), Options::default());
    lines.iter().map(|line| escape::for_stdout(line).into_owned()).collect()
}
