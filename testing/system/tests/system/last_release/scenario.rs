//! Runs a script of `scenarios/` with one release, and records what a pipe or an HTTP client gets.
//!
//! Empty lines divide a script into paragraphs. One that contains `{format}` runs once for each output format, with `{count}` from 1 up.
//! `@name` is the address of a reserved port, and `#` begins a comment line.
//!
//! | line | meaning |
//! |---|---|
//! | `[NAME=value] etcdctl …`, `etcdutl …`, `etcd …` | records stdout and the exit code; the endpoint is `@m1` |
//! | `< text` | a line of stdin for the next command |
//! | `GET url`, `POST url body` | records status, content type and body |
//! | `STATUS url` | a GET whose body is not recorded |
//! | `! step` | the step fails. Any other must succeed with the last release, so that a script cannot rot unnoticed |
//! | `interrupt step` | ends the command with SIGTERM after its first line on stdout |
//! | `until REGEX` | repeats the next step until it ends as expected and its output matches |
//! | `let NAME REGEX` | `{NAME}` and `{NAME:decimal}` stand for the ID that the first group finds in the last output, which is masked |
//! | `mask REGEX => TEXT` | replaces what varies between runs, in this paragraph. Equal lines that end in `…` count as one |
//! | `always mask …` | the same up to the end of the script |
//! | `unordered` | the order of lines varies in this paragraph |
//! | `start NAME FLAGS…` | starts a member at `@NAME` and `@NAME-peer`, or `etcd` with these arguments if the first is no flag |
//! | `ready NAME`, `stop NAME`, `kill NAME` | waits until it serves, or ends it |
//! | `write FILE TEXT` | creates a file |

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::process::Command;
use std::time::Duration;

use regex::bytes::Regex;
use retcd_testkit::wait::{Deadline, ensure, until_blocking};
use retcd_testkit::{Process, TIMEOUT};

use super::difference::{Line, Observation, regex};
use super::formats;
use super::release::{self, Release};
use super::stage::{Stage, request};

pub(super) const SCRIPTS: &str =
    concat!(env!("CARGO_MANIFEST_DIR"), "/tests/system/last_release/scenarios");
const FORMATS: [&str; 5] = ["simple", "json", "fields", "protobuf", "table"];
/// The exit code for an output format that a command does not have. It has done its work by then.
const UNSUPPORTED_FORMAT: i32 = 4;
/// Between two attempts of `until`.
const RETRY_PAUSE: Duration = Duration::from_millis(50);

struct Run<'a> {
    release: &'a Release,
    stage: &'a Stage,
    dir: PathBuf,
    servers: BTreeMap<String, Process>,
    ids: BTreeMap<String, u64>,
    masks: Vec<(Regex, String)>,
}

#[derive(Default)]
struct Paragraph {
    observations: Vec<Observation>,
    masks: Vec<(Regex, String)>,
    is_unordered: bool,
    /// For the next step.
    stdin: String,
    awaited: Option<Regex>,
}

struct Answer {
    lines: Vec<Line>,
    is_success: bool,
    stderr: String,
}

pub(super) fn run(script: &str, release: &Release, stage: &Stage) -> Vec<Observation> {
    let (servers, ids, masks) = Default::default();
    let mut run = Run { release, stage, dir: stage.empty_dir(), servers, ids, masks };
    let mut observations = Vec::new();
    for text in script.split("\n\n") {
        let formats = if text.contains("{format}") { &FORMATS[..] } else { &FORMATS[..1] };
        for (count, format) in (1..).zip(formats) {
            let text = text.replace("{format}", format).replace("{count}", &count.to_string());
            observations.extend(run.paragraph(&text));
        }
    }
    observations
}

impl Run<'_> {
    fn paragraph(&mut self, text: &str) -> Vec<Observation> {
        let mut paragraph = Paragraph::default();
        for line in text.lines().filter(|line| !line.starts_with('#')) {
            let (keyword, rest) = first_word(line);
            match keyword {
                "<" => paragraph.stdin.extend([&self.expand(rest), "\n"]),
                "until" => paragraph.awaited = Some(regex(&self.expand(rest))),
                "let" => self.capture(rest, paragraph.observations.last().unwrap()),
                "mask" => paragraph.masks.push(self.mask(rest)),
                "always" => self.masks.push(self.mask(rest.strip_prefix("mask ").unwrap())),
                "unordered" => paragraph.is_unordered = true,
                "start" => self.start(rest),
                "ready" => drop(self.server(rest).expect(ready_message(rest), TIMEOUT)),
                "stop" | "kill" => self.end(rest, keyword == "kill"),
                "write" => {
                    let (file, content) = first_word(rest);
                    std::fs::write(self.dir.join(file), content).unwrap();
                }
                _ => self.step(line, &mut paragraph),
            }
        }
        for observation in &mut paragraph.observations {
            self.hide_what_varies(&mut observation.lines, &paragraph.masks);
            if paragraph.is_unordered {
                observation.lines.sort();
            }
        }
        paragraph.observations
    }

    fn expand(&self, text: &str) -> String {
        self.ids.iter().fold(self.stage.with_addresses(text), |text, (name, id)| {
            text.replace(&format!("{{{name}}}"), &format!("{id:x}"))
                .replace(&format!("{{{name}:decimal}}"), &id.to_string())
        })
    }

    fn mask(&self, definition: &str) -> (Regex, String) {
        let (pattern, replacement) = definition.split_once(" =>").unwrap();
        (regex(&self.stage.with_addresses(pattern)), replacement.trim_start().to_owned())
    }

    fn capture(&mut self, definition: &str, last: &Observation) {
        let (name, pattern) = first_word(definition);
        let (pattern, text) = (regex(&self.expand(pattern)), joined(&last.lines));
        let id = pattern
            .captures(text.as_bytes())
            .and_then(|groups| u64::from_str_radix(std::str::from_utf8(&groups[1]).ok()?, 16).ok());
        let id = id.unwrap_or_else(|| panic!("`{}` printed no {pattern}:\n{text}", last.subject));
        self.ids.insert(name.to_owned(), id);
    }

    fn hide_what_varies(&self, lines: &mut Vec<Line>, own_masks: &[(Regex, String)]) {
        let mut is_masked = false;
        for line in &mut *lines {
            let original = line.text.clone();
            for (name, id) in &self.ids {
                // Some outputs pad an ID to 16 digits.
                let forms = [format!("{id:016x}"), format!(" {id:16x}"), format!("{id:x}")];
                line.text = (line.text.replace(&forms[0], name))
                    .replace(&forms[1], &format!(" {name}"))
                    .replace(&forms[2], name)
                    .replace(&id.to_string(), &format!("{name}:decimal"));
            }
            for (pattern, replacement) in own_masks.iter().chain(&self.masks) {
                let masked = pattern.replace_all(line.text.as_bytes(), replacement.as_bytes());
                line.text = String::from_utf8_lossy(&masked).into_owned();
            }
            is_masked |= line.text != original;
        }
        lines.dedup_by(|next, previous| next == previous && next.text.ends_with('…'));
        // The width of a column follows from the cells that were masked.
        let is_table = |line: &Line| line.text.starts_with(['┌', '│', '├', '└']);
        for line in lines.iter_mut().filter(|line| is_masked && is_table(line)) {
            let mut characters: Vec<char> = line.text.chars().collect();
            characters.dedup_by(|next, previous| next == previous && matches!(next, ' ' | '─'));
            line.text = characters.into_iter().collect();
        }
    }

    fn step(&self, line: &str, paragraph: &mut Paragraph) {
        let (must_succeed, step) = line.strip_prefix("! ").map_or((true, line), |it| (false, it));
        let (stdin, awaited) = (std::mem::take(&mut paragraph.stdin), paragraph.awaited.take());
        let deadline = Deadline::after(TIMEOUT);
        loop {
            let Answer { lines, is_success, stderr } = self.perform(&self.expand(step), &stdin);
            let is_expected = is_success == must_succeed
                && awaited.as_ref().is_none_or(|it| it.is_match(joined(&lines).as_bytes()));
            if is_expected || awaited.is_none() || deadline.has_passed() {
                // With the current release it becomes a difference.
                assert!(
                    is_expected || matches!(self.release, Release::Current),
                    "the last release does not answer `{line}` as the script expects:\n{}\n{stderr}",
                    joined(&lines)
                );
                paragraph.observations.push(Observation { subject: step.to_owned(), lines });
                return;
            }
            std::thread::sleep(RETRY_PAUSE);
        }
    }

    fn perform(&self, step: &str, stdin: &str) -> Answer {
        let outcome = match first_word(step) {
            (method @ ("GET" | "STATUS" | "POST"), rest) => return http(method, rest),
            ("interrupt", line) => {
                let mut process = Process::spawn(&mut self.command(line));
                until_blocking(TIMEOUT, || {
                    ensure(!process.stdout().is_empty() || process.ended().is_some(), "no output")
                });
                // After an error it ends by itself.
                if process.ended().is_none() {
                    process.terminate();
                }
                release::finish(process)
            }
            _ => release::run(&mut self.command(step), stdin),
        };
        let mut lines = vec![Line::plain(format!("exit code {}", outcome.code))];
        lines.extend(match step.split_once(" -w ").map(|(_, rest)| first_word(rest).0) {
            Some("json" | "fields") => formats::structured(&outcome.stdout),
            Some("protobuf") => formats::protobuf(&outcome.stdout),
            _ => formats::plain(&outcome.stdout),
        });
        let is_unsupported = outcome.code == UNSUPPORTED_FORMAT && step.contains(" -w ");
        let stderr = String::from_utf8_lossy(&outcome.stderr).into_owned();
        let is_interrupted = outcome.code == -1 && step.starts_with("interrupt ");
        Answer { lines, is_success: outcome.code == 0 || is_unsupported || is_interrupted, stderr }
    }

    fn command(&self, line: &str) -> Command {
        let words = shlex::split(line).unwrap();
        let variables: Vec<_> = words.iter().map_while(|word| word.split_once('=')).collect();
        let (program, args) = words[variables.len()..].split_first().unwrap();
        let mut command = self.release.command(program);
        command.current_dir(&self.dir).args(args);
        let (endpoint, timeout) = (self.expand("@m1"), format!("{TIMEOUT:?}"));
        let defaults = [
            ("--endpoints", "ETCDCTL_ENDPOINTS", &endpoint),
            ("--dial-timeout", "ETCDCTL_DIAL_TIMEOUT", &timeout),
            ("--command-timeout", "ETCDCTL_COMMAND_TIMEOUT", &timeout),
        ];
        for (_, name, value) in defaults.iter().filter(|(flag, ..)| !line.contains(flag)) {
            command.env(name, value);
        }
        command.envs(variables);
        command
    }

    fn start(&mut self, definition: &str) {
        let (name, args) = first_word(definition);
        let line = if args.is_empty() || args.starts_with('-') {
            format!(
                "etcd --name={name} --unsafe-no-fsync --initial-cluster={name}=http://@{name}-peer \
                 --listen-client-urls=http://@{name} --advertise-client-urls=http://@{name} \
                 --listen-peer-urls=http://@{name}-peer \
                 --initial-advertise-peer-urls=http://@{name}-peer {args}"
            )
        } else {
            format!("etcd {args}")
        };
        let process = Process::spawn(&mut self.command(&self.expand(&line)));
        self.servers.insert(name.to_owned(), process);
    }

    fn server(&mut self, name: &str) -> &mut Process {
        self.servers.get_mut(name).unwrap()
    }

    fn end(&mut self, name: &str, is_crash: bool) {
        // Dropping it kills it.
        let mut process = self.servers.remove(name).unwrap();
        if !is_crash {
            process.terminate();
            process.wait(TIMEOUT);
        }
    }
}

fn http(method: &str, arguments: &str) -> Answer {
    let (url, body) = first_word(arguments);
    let response = request(if method == "STATUS" { "GET" } else { method }, url, body);
    let head = format!("status {}, {}", response.status, response.content_type);
    let mut lines = vec![Line::plain(head)];
    lines.extend(match method {
        "STATUS" => Vec::new(),
        _ if url.ends_with("/metrics") => {
            formats::metrics(&String::from_utf8_lossy(&response.body))
        }
        _ => formats::body(&response.body),
    });
    Answer { lines, is_success: response.status < 400, stderr: String::new() }
}

fn ready_message(server: &str) -> &'static str {
    if server == "proxy" { "started gRPC proxy" } else { "ready to serve client requests" }
}

fn first_word(text: &str) -> (&str, &str) {
    text.split_once(' ').unwrap_or((text, ""))
}

fn joined(lines: &[Line]) -> String {
    lines.iter().map(|line| &*line.text).collect::<Vec<_>>().join("\n")
}
