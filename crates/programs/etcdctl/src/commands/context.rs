//! `context`: saves connection flags under a name.

use retcd_command_line::{Action, Command, EXTRA, Exit, Failure, Invocation, is_terminal, window};
use serde_json::{Value, json};

use crate::print::color::Line;
use crate::print::{aligned, write_json, write_lines};
use crate::session::{Context, context_files, printer_of};

pub(super) const COMMAND: Command = Command {
    operands: "<subcommand>",
    short: "Saves the connection flags of clusters under names",
    long: "Saves the connection flags of clusters under names.\n\n\
           --context NAME or ETCDCTL_CONTEXT selects a context. There is no current context: a command that names none uses \
           none. Flags override the context. Variables for endpoints, TLS or the user are refused beside it.\n\n\
           Each context is a file NAME.json in ~/.config/etcdctl/contexts, or under XDG_CONFIG_HOME. The output formats are \
           simple and json.",
    subcommands: &[ADD, LIST, SHOW, REMOVE],
    ..Command::new("context", EXTRA, Action::Group)
};

const ADD: Command = Command {
    operands: "<name> [options]",
    short: "Saves the given connection flags as a new context",
    long: "Saves the given connection flags as a new context.\n\n  \
           etcdctl context add prod --endpoints https://10.0.0.1:2379 --cacert ca.crt\n\n\
           It stores the flags of its command line, and no variables: endpoints or discovery, TLS with absolute paths, \
           --user, --password-command, timeouts and size limits. It never stores a password or a token.",
    ..Command::new("add", "", Action::Run(add))
};

const LIST: Command =
    Command { short: "Lists the contexts", ..Command::new("list", "", Action::Run(list)) };

const SHOW: Command = Command {
    operands: "<name>",
    short: "Shows the flags of a context, without secrets",
    find_words: context_files::completions,
    ..Command::new("show", "", Action::Run(show))
};

const REMOVE: Command = Command {
    operands: "<name>",
    short: "Removes a context",
    find_words: context_files::completions,
    ..Command::new("remove", "", Action::Run(remove))
};

fn add(invocation: &Invocation) -> Result<(), Failure> {
    let (name, is_json) = (name(invocation)?, printer_of(invocation)?.simple_or_json()?);
    let context = Context::of_flags(&invocation.flags)?;
    context.save(&name)?;
    if is_json {
        return write_json(&to_json(&name, &context));
    }
    write_lines(&[Line::plain(&format!("Context {name} added"))])
}

/// An invalid file is reported, and hides no other context.
fn list(invocation: &Invocation) -> Result<(), Failure> {
    if !invocation.args.is_empty() {
        return Err(invocation.wrong_count("0"));
    }
    let is_json = printer_of(invocation)?.simple_or_json()?;
    let (mut contexts, mut outcome) = (Vec::new(), Ok(()));
    for name in context_files::names()? {
        match Context::load(&name) {
            Ok(context) => contexts.push((name, context)),
            Err(failure) => {
                let _ = failure.report();
                outcome = Err(Failure::silent(Exit::Error));
            }
        }
    }
    if is_json {
        let contexts: Value = contexts.iter().map(|(name, it)| to_json(name, it)).collect();
        return write_json(&json!({"contexts": contexts})).and(outcome);
    }
    let row = |(name, context): &(String, Context)| {
        let endpoints = match context.value("discovery-srv") {
            "" => context.value("endpoints").to_owned(),
            domain => format!("SRV records of {domain}"),
        };
        let user = Some(context.value("user")).filter(|user| !user.is_empty()).unwrap_or("-");
        [name, user, &endpoints].map(Line::plain).to_vec()
    };
    let rows: Vec<_> = contexts.iter().map(row).collect();
    let mut lines = aligned::table(&["NAME", "USER", "ENDPOINTS"], &rows);
    for line in lines.iter_mut().filter(|_| is_terminal()) {
        line.cut(window::size().0);
    }
    write_lines(&lines).and(outcome)
}

fn show(invocation: &Invocation) -> Result<(), Failure> {
    let (name, is_json) = (name(invocation)?, printer_of(invocation)?.simple_or_json()?);
    let context = Context::load(&name)?;
    if is_json {
        return write_json(&to_json(&name, &context));
    }
    let lines = context.shown().map(|(flag, value)| format!("--{}={value}", flag.name));
    write_lines(&lines.map(|line| Line::plain(&line)).collect::<Vec<_>>())
}

fn remove(invocation: &Invocation) -> Result<(), Failure> {
    let (name, is_json) = (name(invocation)?, printer_of(invocation)?.simple_or_json()?);
    context_files::remove(&name)?;
    if is_json {
        return write_json(&json!({"name": name}));
    }
    write_lines(&[Line::plain(&format!("Context {name} removed"))])
}

fn name(invocation: &Invocation) -> Result<String, Failure> {
    let [name] = invocation.args.as_slice() else { return Err(invocation.wrong_count("1")) };
    Ok(String::from_utf8_lossy(name).into_owned())
}

fn to_json(name: &str, context: &Context) -> Value {
    json!({"name": name, "flags": context.shown_json()})
}
