//! CPU profiles of the running process, in the format of `go tool pprof`.
//!
//! A timer interrupts the threads about a hundred times per second of CPU time and records their stacks.

use std::collections::BTreeMap;
use std::io::Write;
use std::time::Duration;

use flate2::Compression;
use flate2::write::GzEncoder;
use prost::Message;

/// Samples per second of CPU time. Go takes 100; 99 keeps the samples from coinciding with periodic timers.
const FREQUENCY: i32 = 99;

/// Collects a CPU profile for this long, compressed with gzip. Fails while another profile is being collected.
pub async fn collect(duration: Duration) -> Result<Vec<u8>, pprof::Error> {
    // A signal that interrupts the unwinder, or a library whose locks it takes, would deadlock.
    let guard = pprof::ProfilerGuardBuilder::default()
        .frequency(FREQUENCY)
        .blocklist(&["libc", "libgcc", "pthread", "vdso"])
        .build()?;
    tokio::time::sleep(duration).await;
    // Symbolization is slow and must not block the runtime.
    let built = tokio::task::spawn_blocking(move || {
        let report = guard.report().build()?;
        Ok(compressed(&Profile::new(&report, duration).encode_to_vec()))
    });
    built.await.unwrap_or(Err(pprof::Error::NotRunning))
}

fn compressed(profile: &[u8]) -> Vec<u8> {
    let mut encoder = GzEncoder::new(Vec::new(), Compression::fast());
    encoder.write_all(profile).expect("memory takes all");
    encoder.finish().expect("memory takes all")
}

/// `perftools.profiles.Profile`, with the fields that a CPU profile needs.
#[derive(Clone, PartialEq, Message)]
struct Profile {
    #[prost(message, repeated, tag = "1")]
    sample_type: Vec<ValueType>,
    #[prost(message, repeated, tag = "2")]
    sample: Vec<Sample>,
    #[prost(message, repeated, tag = "4")]
    location: Vec<Location>,
    #[prost(message, repeated, tag = "5")]
    function: Vec<Function>,
    /// The first one is empty.
    #[prost(string, repeated, tag = "6")]
    string_table: Vec<String>,
    #[prost(int64, tag = "9")]
    time_nanos: i64,
    #[prost(int64, tag = "10")]
    duration_nanos: i64,
    #[prost(message, optional, tag = "11")]
    period_type: Option<ValueType>,
    #[prost(int64, tag = "12")]
    period: i64,
}

/// Both fields are indexes into the string table.
#[derive(Clone, Copy, PartialEq, Message)]
struct ValueType {
    #[prost(int64, tag = "1")]
    kind: i64,
    #[prost(int64, tag = "2")]
    unit: i64,
}

/// A stack, the innermost location first, and how often it was sampled.
#[derive(Clone, PartialEq, Message)]
struct Sample {
    #[prost(uint64, repeated, tag = "1")]
    location_id: Vec<u64>,
    #[prost(int64, repeated, tag = "2")]
    value: Vec<i64>,
    #[prost(message, repeated, tag = "3")]
    label: Vec<Label>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Label {
    #[prost(int64, tag = "1")]
    key: i64,
    #[prost(int64, tag = "2")]
    text: i64,
}

#[derive(Clone, PartialEq, Message)]
struct Location {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(message, repeated, tag = "4")]
    line: Vec<Line>,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Line {
    #[prost(uint64, tag = "1")]
    function_id: u64,
    #[prost(int64, tag = "2")]
    line: i64,
}

#[derive(Clone, Copy, PartialEq, Message)]
struct Function {
    #[prost(uint64, tag = "1")]
    id: u64,
    #[prost(int64, tag = "2")]
    name: i64,
    #[prost(int64, tag = "3")]
    system_name: i64,
    #[prost(int64, tag = "4")]
    filename: i64,
}

impl Profile {
    fn new(report: &pprof::Report, duration: Duration) -> Self {
        let stacks = report.data.iter().map(|(frames, count)| Stack {
            thread: frames.thread_name_or_id(),
            frames: frames
                .frames
                .iter()
                .map(|inlined| inlined.iter().map(SourceLine::from).collect())
                .collect(),
            count: i64::try_from(*count).unwrap_or(i64::MAX),
        });
        Self::of_stacks(stacks, report.timing.start_time, duration)
    }

    fn of_stacks(
        stacks: impl Iterator<Item = Stack>,
        started: std::time::SystemTime,
        duration: Duration,
    ) -> Self {
        let nanos = |duration: Duration| i64::try_from(duration.as_nanos()).unwrap_or(i64::MAX);
        let period = 1_000_000_000 / i64::from(FREQUENCY);
        let mut tables = Tables::new();
        let samples = tables.text("samples");
        let cpu = ValueType { kind: tables.text("cpu"), unit: tables.text("nanoseconds") };
        let sample_type = vec![ValueType { kind: samples, unit: tables.text("count") }, cpu];
        let thread = tables.text("thread");
        let sample = stacks.map(|stack| Sample {
            location_id: stack.frames.iter().map(|inlined| tables.location(inlined)).collect(),
            value: vec![stack.count, stack.count.saturating_mul(period)],
            label: vec![Label { key: thread, text: tables.text(&stack.thread) }],
        });
        let sample = sample.collect();
        let since = started.duration_since(std::time::UNIX_EPOCH).unwrap_or_default();
        Profile {
            sample_type,
            sample,
            location: tables.locations,
            function: tables.functions,
            string_table: tables.texts,
            time_nanos: nanos(since),
            duration_nanos: nanos(duration),
            period_type: Some(cpu),
            period,
        }
    }
}

/// A sampled stack of one thread.
struct Stack {
    thread: String,
    /// The innermost frame first. A frame with inlined functions has several source lines, the innermost first.
    frames: Vec<Vec<SourceLine>>,
    count: i64,
}

/// A line of a function.
#[derive(Debug, Clone, PartialEq, Eq, PartialOrd, Ord)]
struct SourceLine {
    name: String,
    system_name: String,
    file: String,
    line: u32,
}

impl From<&pprof::Symbol> for SourceLine {
    fn from(symbol: &pprof::Symbol) -> Self {
        Self {
            name: symbol.name(),
            system_name: symbol.sys_name().into_owned(),
            file: symbol.filename().into_owned(),
            line: symbol.lineno(),
        }
    }
}

/// The tables that samples refer to by id. Equal strings, functions and locations share an entry.
struct Tables {
    texts: Vec<String>,
    text_ids: BTreeMap<String, i64>,
    functions: Vec<Function>,
    function_ids: BTreeMap<(i64, i64), u64>,
    locations: Vec<Location>,
    location_ids: BTreeMap<Vec<SourceLine>, u64>,
}

impl Tables {
    fn new() -> Self {
        let mut tables = Self {
            texts: Vec::new(),
            text_ids: BTreeMap::new(),
            functions: Vec::new(),
            function_ids: BTreeMap::new(),
            locations: Vec::new(),
            location_ids: BTreeMap::new(),
        };
        tables.text("");
        tables
    }

    fn text(&mut self, text: &str) -> i64 {
        if let Some(id) = self.text_ids.get(text) {
            return *id;
        }
        let id = i64::try_from(self.texts.len()).expect("texts fit into memory");
        self.texts.push(text.to_owned());
        self.text_ids.insert(text.to_owned(), id);
        id
    }

    fn function(&mut self, source: &SourceLine) -> u64 {
        let (name, filename) = (self.text(&source.name), self.text(&source.file));
        let system_name = self.text(&source.system_name);
        *self.function_ids.entry((system_name, filename)).or_insert_with(|| {
            let id = self.functions.len() as u64 + 1;
            self.functions.push(Function { id, name, system_name, filename });
            id
        })
    }

    fn location(&mut self, inlined: &[SourceLine]) -> u64 {
        if let Some(id) = self.location_ids.get(inlined) {
            return *id;
        }
        let line = inlined.iter().map(|source| Line {
            function_id: self.function(source),
            line: i64::from(source.line),
        });
        let line = line.collect();
        let id = self.locations.len() as u64 + 1;
        self.locations.push(Location { id, line });
        self.location_ids.insert(inlined.to_vec(), id);
        id
    }
}

#[cfg(test)]
mod tests {
    use std::io::Read;

    use super::*;

    fn source(name: &str, line: u32) -> SourceLine {
        let (name, system_name) = (name.to_owned(), format!("_R{name}"));
        SourceLine { name, system_name, file: "a.rs".to_owned(), line }
    }

    #[test]
    fn equal_locations_functions_and_strings_are_stored_once() {
        let stacks = [
            Stack {
                thread: "commit".into(),
                frames: vec![vec![source("inner", 3), source("outer", 4)], vec![source("run", 9)]],
                count: 2,
            },
            Stack {
                thread: "commit".into(),
                frames: vec![vec![source("inner", 5)], vec![source("run", 9)]],
                count: 1,
            },
        ];
        let second = Duration::from_secs(1);
        let profile =
            Profile::of_stacks(stacks.into_iter(), std::time::UNIX_EPOCH + second, second);
        let profile = Profile::decode(&profile.encode_to_vec()[..]).unwrap();
        assert_eq!(profile.string_table[0], "");
        let text = |id: i64| &*profile.string_table[usize::try_from(id).unwrap()];
        let types: Vec<_> =
            profile.sample_type.iter().map(|kind| (text(kind.kind), text(kind.unit))).collect();
        assert_eq!(types, [("samples", "count"), ("cpu", "nanoseconds")]);
        assert_eq!((profile.location.len(), profile.function.len()), (3, 3));
        assert_eq!(profile.sample[0].value, [2, 2 * profile.period]);
        assert_eq!(profile.sample[0].location_id[1], profile.sample[1].location_id[1]);
        assert_eq!(text(profile.sample[0].label[0].text), "commit");
        let inner = &profile.location[0];
        let names: Vec<_> = inner
            .line
            .iter()
            .map(|line| text(profile.function[usize::try_from(line.function_id).unwrap() - 1].name))
            .collect();
        assert_eq!(names, ["inner", "outer"]);
        assert_eq!((profile.time_nanos, profile.duration_nanos), (1_000_000_000, 1_000_000_000));
    }

    #[tokio::test]
    async fn a_profile_is_compressed_as_pprof_expects() {
        let profile = collect(Duration::from_millis(10)).await.unwrap();
        let mut bytes = Vec::new();
        flate2::read::GzDecoder::new(&profile[..]).read_to_end(&mut bytes).unwrap();
        assert_eq!(Profile::decode(&bytes[..]).unwrap().period, 1_000_000_000 / 99);
    }
}
