//! [`Source`]: the file or the command that gives the keys.

use std::io::{self, IsTerminal, Read};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::sync::mpsc;
use std::time::{Duration, Instant};

use base64::Engine;
use base64::alphabet::{STANDARD, URL_SAFE};
use base64::engine::{DecodePaddingMode, GeneralPurpose, GeneralPurposeConfig};
use rustix::process::{Pid, Signal, kill_process_group};

use super::{KEY_BYTES, KeyList};

const SHELL: &str = "/bin/sh";
const COMMAND_TIMEOUT: Duration = Duration::from_secs(30);
/// The size limit of a list of keys. The source may be an endless device.
const CONTENT_BYTES_MAX: u64 = 64 << 10;
/// As the first line of a key list, this switches encryption off. The keys after it only decrypt.
const NONE: &str = "none";

/// Where the keys come from.
#[derive(Debug, Clone, PartialEq, Eq)]
pub enum Source {
    File(PathBuf),
    /// A command that prints the keys in the format of a key file.
    Command(String),
}

/// Why the keys cannot be loaded. The message never quotes the content, which may be secret.
#[derive(Debug, thiserror::Error)]
#[error("{origin} {problem}")]
pub struct SourceError {
    origin: String,
    problem: String,
    /// The command has failed, and may succeed later.
    pub is_transient: bool,
}

impl Source {
    /// The source given by `--encryption-key-file` or else `--encryption-key-command`; `None` if both are empty.
    pub fn of(file: &str, command: &str) -> Option<Self> {
        match (file, command) {
            ("", "") => None,
            ("", command) => Some(Source::Command(command.to_owned())),
            (file, _) => Some(Source::File(file.into())),
        }
    }

    /// False for a pipe.
    pub fn can_be_read_again(&self) -> bool {
        match self {
            Source::File(path) => path.is_file(),
            Source::Command(_) => true,
        }
    }

    /// Reads the keys twice if possible, and compares them: data encrypted with a key that cannot be read again would be lost.
    ///
    /// # Errors
    /// The source gives no valid key list, or the two reads differ.
    pub fn read(&self) -> Result<KeyList, SourceError> {
        let list = self.read_once()?;
        if self.can_be_read_again() && self.read_once()? != list {
            return Err(self.error("returns different keys each time".to_owned()));
        }
        Ok(list)
    }

    fn read_once(&self) -> Result<KeyList, SourceError> {
        let content = match self {
            Source::File(path) => (std::fs::File::open(path).and_then(read_limited))
                .map_err(|error| format!("cannot be read: {error}")),
            Source::Command(command) => Ok(run(command)
                .map_err(|problem| SourceError { is_transient: true, ..self.error(problem) })?),
        };
        let list = content.and_then(|content| {
            parse_keys(&content).ok_or_else(|| {
                "must provide keys of 32 bytes, one per line, as hexadecimal digits or base64; `openssl rand -hex 32` generates one"
                    .to_owned()
            })
        });
        list.map_err(|problem| self.error(problem))
    }

    fn error(&self, problem: String) -> SourceError {
        let origin = match self {
            Source::File(path)
                if path.is_relative() && path.to_str().and_then(parse_line).is_some() =>
            {
                "--encryption-key-file, whose value looks like a key,".to_owned()
            }
            Source::File(path) => format!("--encryption-key-file {}", path.display()),
            Source::Command(_) => "--encryption-key-command".to_owned(),
        };
        SourceError { origin, problem, is_transient: false }
    }
}

fn read_limited(from: impl Read) -> io::Result<Vec<u8>> {
    let mut content = Vec::new();
    from.take(CONTENT_BYTES_MAX + 1).read_to_end(&mut content)?;
    if content.len() as u64 > CONTENT_BYTES_MAX {
        return Err(io::Error::other("it is too long for a list of keys"));
    }
    Ok(content)
}

/// Runs a command and returns its stdout. Without a shell, as in minimal images, the line is split at whitespace and run directly.
fn run(line: &str) -> Result<Vec<u8>, String> {
    let has_shell = Path::new(SHELL).exists();
    let words: Vec<&str> =
        if has_shell { vec![SHELL, "-c", line] } else { line.split_whitespace().collect() };
    let (program, arguments) = words.split_first().ok_or("is empty")?;
    let mut command = Command::new(program);
    command.args(arguments).stdin(Stdio::null()).stdout(Stdio::piped());
    // A command that asks for a passphrase must stay in the terminal's foreground group.
    if !io::stdin().is_terminal() {
        command.process_group(0);
    }
    let failed = |error: io::Error| format!("has failed: {error}");
    let mut child = command.spawn().map_err(failed)?;
    let deadline = Instant::now() + COMMAND_TIMEOUT;
    let (sender, output) = mpsc::channel();
    let stdout = child.stdout.take().expect("it is piped");
    // If the spawn fails, the sender is dropped and the receive below fails at once.
    let _ = std::thread::Builder::new().spawn(move || sender.send(read_limited(stdout)));
    let output = output.recv_timeout(COMMAND_TIMEOUT);
    while matches!(output, Ok(Ok(_)))
        && Instant::now() < deadline
        && matches!(child.try_wait(), Ok(None))
    {
        std::thread::sleep(Duration::from_millis(1));
    }
    // Kill the process group only on failure: a successful command may leave an agent running on purpose.
    if !matches!((&output, child.try_wait()), (Ok(Ok(_)), Ok(Some(status))) if status.success()) {
        let _ = kill_process_group(Pid::from_child(&child), Signal::KILL);
        let _ = child.kill();
    }
    match (output, child.wait().map_err(failed)?) {
        (Ok(Ok(output)), status) if status.success() => Ok(output),
        (Ok(Err(error)), _) => Err(failed(error)),
        _ if Instant::now() >= deadline => Err(format!("did not exit within {COMMAND_TIMEOUT:?}")),
        (_, status) => Err(format!("has failed: {status}")),
    }
}

/// Parses concatenated raw 32-byte keys, or text with one key per line in hexadecimal or base64. In text, the first line may be `none`, and
/// `#` begins a comment.
pub fn parse_keys(content: &[u8]) -> Option<KeyList> {
    let (keys, rest) = content.as_chunks();
    let is_binary = keys.len() == 1 || !content.is_ascii();
    let binary =
        (rest.is_empty() && is_binary).then(|| KeyList { keys: keys.to_vec(), encrypts: true });
    let Some(mut list) = parse_text(content) else { return binary };
    // Before 0.3, UTF-16 of this size was read as raw keys. Data may still be encrypted with them.
    list.keys.extend(binary.filter(|_| content.contains(&0)).into_iter().flat_map(|raw| raw.keys));
    Some(list)
}

fn parse_text(content: &[u8]) -> Option<KeyList> {
    let text = retcd_text::decode(content).ok()?;
    let lines = text.lines().filter_map(|line| line.split('#').next()).map(str::trim);
    let mut lines = lines.filter(|line| !line.is_empty()).peekable();
    lines.peek()?;
    let encrypts = lines.next_if(|line| line.eq_ignore_ascii_case(NONE)).is_none();
    Some(KeyList { keys: lines.map(parse_line).collect::<Option<_>>()?, encrypts })
}

fn parse_line(line: &str) -> Option<[u8; KEY_BYTES]> {
    if line.len() == 2 * KEY_BYTES && line.is_ascii() {
        let digits =
            (0..KEY_BYTES).map(|at| u8::from_str_radix(&line[2 * at..2 * at + 2], 16).ok());
        return digits.collect::<Option<Vec<u8>>>()?.try_into().ok();
    }
    let any_padding =
        GeneralPurposeConfig::new().with_decode_padding_mode(DecodePaddingMode::Indifferent);
    [&STANDARD, &URL_SAFE]
        .into_iter()
        .find_map(|alphabet| GeneralPurpose::new(alphabet, any_padding).decode(line).ok())?
        .try_into()
        .ok()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn keys_are_read_as_people_save_them() {
        let one = Some(KeyList { keys: vec![[0xfb; KEY_BYTES]], encrypts: true });
        let (hex, base64) = ("fb".repeat(32), format!("{}+/s=", "+/v7".repeat(10)));
        for text in [
            hex.clone(),
            format!("\u{feff}# made today\r\n\r\n {} # current\r\n", hex.to_uppercase()),
            base64.replace('+', "-").replace('/', "_").replace('=', "\n"),
            base64,
        ] {
            assert_eq!(parse_keys(text.as_bytes()), one, "{text:?}");
        }
        assert_eq!(parse_keys(&[0xfb; KEY_BYTES]), one);
        let utf16 =
            format!("\u{feff}{hex}").encode_utf16().flat_map(u16::to_le_bytes).collect::<Vec<_>>();
        assert_eq!(parse_keys(&utf16), one);
        assert_eq!(parse_keys(&utf16[2..]), None);
        let padded = [&utf16[..], &b" \0".repeat(15)].concat();
        let keys = parse_keys(&padded).unwrap().keys;
        assert_eq!((keys[0], keys[1..].concat()), ([0xfb; KEY_BYTES], padded));
        let binary = &utf16[..KEY_BYTES];
        assert_eq!(parse_keys(binary).unwrap().keys, [binary], "a key may begin like a mark");
        let off = parse_keys(format!("None\n{hex}").as_bytes()).unwrap();
        assert_eq!((off.keys.len(), off.encrypts), (1, false));
        for text in ["", "# nothing", "password", &hex[1..], &format!("{hex}\nnone")] {
            assert_eq!(parse_keys(text.as_bytes()), None, "{text:?}");
        }
    }

    #[test]
    #[cfg(target_os = "linux")]
    fn the_children_of_a_failed_command_are_killed() {
        use retcd_testkit::wait::{ensure, until_blocking};

        if io::stdin().is_terminal() {
            return retcd_testkit::skip("at a terminal a command has no process group of its own");
        }
        let file = tempfile::NamedTempFile::new().unwrap();
        run(&format!("sleep 60 >/dev/null & echo $! >{}; exit 1", file.path().display()))
            .unwrap_err();
        let path = format!("/proc/{}/cmdline", std::fs::read_to_string(&file).unwrap().trim());
        until_blocking(COMMAND_TIMEOUT, || {
            ensure(std::fs::read(&path).unwrap_or_default().is_empty(), "the child still runs")
        });
    }

    #[test]
    fn a_command_must_succeed_and_give_the_same_keys_again() {
        let read =
            |line: &str| Source::Command(line.to_owned()).read().map_err(|error| error.to_string());
        let hex = "ab".repeat(32);
        assert_eq!(read(&format!("echo {hex}")).unwrap().keys, [[0xab; KEY_BYTES]]);
        assert!(read(&format!("echo {hex}; exit 3")).unwrap_err().ends_with("exit status: 3"));
        assert!(read("head -c 32 /dev/urandom").unwrap_err().ends_with("different keys each time"));
        assert!(read("yes").unwrap_err().ends_with("too long for a list of keys"));
        assert!(!read("echo hunter2").unwrap_err().contains("hunter2"));
    }
}
