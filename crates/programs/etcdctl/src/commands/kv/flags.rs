//! The flags and operands of the `kv` commands.

use retcd_command_line::{Failure, Flag, Invocation};

use crate::session::context_files;

pub(super) const REV: Flag = Flag::int("rev", "same as --to-revision");
pub(super) const BEFORE_DELETE: Flag =
    Flag::bool("before-delete", "use the revision before the only deletion under the prefix");
pub(super) const DEST_PREFIX: Flag =
    Flag::text("dest-prefix", "", "prefix that replaces that of the source");
pub(super) const DEST_CONTEXT: Flag =
    Flag::text("dest-context", "", "context of the cluster to write to")
        .completed_by(context_files::completions);
pub(super) const OVERWRITE: Flag = Flag::bool("overwrite", "replace values that differ");
pub(super) const DELETE: Flag = Flag::bool("delete", "delete keys that the source lacks");
pub(super) const LEASES: Flag =
    Flag::bool("leases", "also create keys that had a lease, except locks");
pub(super) const DRY_RUN: Flag =
    Flag::bool("dry-run", "only list the changes; exit with code 8 if there are any");
pub(super) const YES: Flag = Flag::bool("yes", "apply the changes without asking");

/// Whether the command has this flag, and it is given.
pub(super) fn is_given(invocation: &Invocation, flag: &Flag) -> bool {
    invocation.command().flags.iter().any(|it| it.name == flag.name)
        && invocation.flags.is_changed(flag.name)
}

pub(super) fn is_on(invocation: &Invocation, flag: &Flag) -> bool {
    is_given(invocation, flag) && invocation.flags.bool(flag.name)
}

/// Those of these boolean flags that are on, each after a space.
pub(super) fn words(invocation: &Invocation, flags: &[Flag]) -> String {
    flags
        .iter()
        .filter(|flag| is_on(invocation, flag))
        .flat_map(|flag| [" --", flag.name])
        .collect()
}

pub(super) fn operand<'a>(invocation: &'a Invocation, what: &str) -> Result<&'a [u8], Failure> {
    let [operand] = invocation.args.as_slice() else {
        let name = invocation.command().name;
        return Err(Failure::bad_args(format!("kv {name} needs one argument: {what}")));
    };
    Ok(operand)
}

/// An empty value is usually an unset variable, and would select the wrong keys or cluster.
pub(super) fn text<'a>(
    invocation: &'a Invocation,
    flag: &Flag,
) -> Result<Option<&'a str>, Failure> {
    match is_given(invocation, flag).then(|| invocation.flags.text(flag.name)) {
        Some(text) if text.is_empty() || text.contains(char::REPLACEMENT_CHARACTER) => {
            Err(Failure::bad_args(format!("--{} must be UTF-8, and not empty", flag.name)))
        }
        text => Ok(text),
    }
}
