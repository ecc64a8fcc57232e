//! Entry points for the fuzz targets in `testing/fuzzing`.

use std::sync::Arc;

use object_store::memory::InMemory;

use crate::Store;
use crate::cause::cause;
use crate::names::{CopyName, HistoryName, LogName};
use crate::store::profile;

/// A store in memory. Objects with invalid names are left out.
pub async fn store(objects: impl IntoIterator<Item = (String, Vec<u8>)>) -> Store {
    let store = Store::over(Arc::new(InMemory::new()));
    for (name, content) in objects {
        let _ = store.put(&name, content).await;
    }
    store
}

/// Reads the text as an object name, an AWS profile file and an error of an object store.
pub fn text(text: &str) {
    round_trip::<HistoryName>(text);
    round_trip::<LogName>(text);
    round_trip::<CopyName>(text);
    profile::section(text, |heading| heading == "default");
    cause(&object_store::Error::Generic { store: "S3", source: text.into() });
}

fn round_trip<T: std::str::FromStr + ToString + PartialEq>(text: &str) {
    if let Ok(name) = text.parse::<T>() {
        assert!(name.to_string().parse::<T>().is_ok_and(|again| again == name), "{text}");
    }
}
