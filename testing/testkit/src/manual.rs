//! Manuals of command line programs, out of the declarations that the parser uses: markdown and man pages.

use std::fmt::Write;

use retcd_command_line::{Action, Command, EXTRA, Flag, HELP, about, default, kind, synopsis};

/// What a manual says beside the commands.
#[derive(Debug)]
pub struct Manual {
    /// The program.
    pub root: &'static Command,
    /// The release of etcd whose program it follows.
    pub version: &'static str,
    /// How the names of the variables begin that stand for flags of every command; empty without any.
    pub variables: &'static str,
    /// Each with its meaning.
    pub exit_codes: &'static [(&'static str, &'static str)],
}

/// From the program down to a command.
type Names = [&'static Command];

impl Manual {
    /// All commands on one page, below `introduction`. `own_subcommands`: those that retcd adds to etcd's command groups.
    pub fn markdown(&self, introduction: &str, own_subcommands: &[&str]) -> String {
        let mut out = introduction.to_owned();
        out.push_str("\nOnly retcd has these commands:\n\n");
        for path in paths(&[self.root]) {
            let (command, name) = (path[path.len() - 1], heading(&path));
            if command.section == EXTRA || own_subcommands.contains(&name.as_str()) {
                let _ =
                    writeln!(out, "- [`{name}`](#{}): {}", name.replace(' ', "-"), command.short);
            }
        }
        out.push_str("\n## Options of every command\n");
        out.push_str(&self.global_flag_table());
        out.push_str("\n## Exit codes\n\n| code | meaning |\n|---|---|\n");
        for (code, meaning) in self.exit_codes {
            let _ = writeln!(out, "| {code} | {meaning} |");
        }
        let headings = match self.root.headings {
            [] => &[("", "Commands"), (EXTRA, "Commands only in retcd")],
            headings => headings,
        };
        for (section, title) in headings {
            let _ = writeln!(out, "\n## {title}");
            let is_in_section =
                |path: &Vec<&'static Command>| path.len() > 1 && path[1].section == *section;
            for path in paths(&[self.root]).into_iter().filter(is_in_section) {
                out.push_str(&markdown_of(&path));
            }
        }
        out
    }

    /// A page for the program and for each command, with its name.
    pub fn man_pages(&self) -> Vec<(String, String)> {
        let pages = paths(&[self.root]).into_iter();
        pages.map(|path| (page_name(&path), self.man_page(&path))).collect()
    }

    fn global_flags(&self) -> Vec<&'static Flag> {
        let mut flags: Vec<&Flag> = self.root.inherited_flags.iter().collect();
        flags.sort_by_key(|flag| flag.name);
        flags
    }

    fn global_flag_table(&self) -> String {
        if self.variables.is_empty() {
            return flag_table(self.global_flags());
        }
        let mut out =
            "\nSet an option by its flag or by its environment variable, not both.\n\n".to_owned();
        out.push_str("| option | environment | meaning |\n|---|---|---|\n");
        for flag in self.global_flags() {
            let (name, variable) = (spelled(flag), self.variable(flag));
            let _ = writeln!(out, "| `{name}` | `{variable}` | {} |", meaning(flag));
        }
        out
    }

    fn variable(&self, flag: &Flag) -> String {
        format!("{}{}", self.variables, flag.name.to_uppercase().replace('-', "_"))
    }

    fn man_page(&self, path: &Names) -> String {
        let command = path[path.len() - 1];
        let program = self.root.name;
        let page = page_name(path);
        let mut out = man_head(&page, &format!("{program} {}", self.version), command.short);
        out.push_str(".SH SYNOPSIS\n");
        let _ = writeln!(out, ".B {}", roff(&synopsis(path)));
        if !is_runnable(command) {
            out.push_str(".I command\n");
        }
        let _ = write!(out, ".SH DESCRIPTION\n{}", roff_prose(about(path)));
        let below: Vec<&Command> =
            command.subcommands.iter().filter(|command| !command.is_hidden()).collect();
        if !below.is_empty() {
            out.push_str(".SH COMMANDS\n");
            out.extend(below.iter().map(|command| man_item(command.name, command.short)));
        }
        if path.len() > 1 {
            out.push_str(".SH OPTIONS\n");
            out.extend(own_flags(path).into_iter().map(man_flag));
        } else {
            out.push_str(".SH OPTIONS OF EVERY COMMAND\n");
            for flag in self.global_flags() {
                out.push_str(&man_flag(flag));
                if !self.variables.is_empty() {
                    let _ = writeln!(out, "(environment: {})", roff(&self.variable(flag)));
                }
            }
            out.push_str(".SH EXIT STATUS\n");
            out.extend(self.exit_codes.iter().map(|(code, meaning)| man_item(code, meaning)));
        }
        if path.iter().any(|command| command.section == EXTRA) {
            let _ = writeln!(out, ".SH NOTES\netcd's own {program} does not have this command.");
        }
        let above = (path.len() > 1).then(|| page_name(&path[..path.len() - 1]));
        let below = below.iter().map(|below| page_name(&[path, &[*below]].concat()));
        let others: Vec<String> = above.into_iter().chain(below).collect();
        if !others.is_empty() {
            out.push_str(&man_see_also(&others));
        }
        out
    }
}

/// Every command that people may use, with the ones above it.
fn paths(path: &Names) -> Vec<Vec<&'static Command>> {
    let command = path[path.len() - 1];
    let below = command.subcommands.iter().filter(|command| !command.is_hidden());
    let below = below.flat_map(|command| paths(&[path, &[command]].concat()));
    std::iter::once(path.to_vec()).chain(below).collect()
}

fn page_name(path: &Names) -> String {
    path.iter().map(|command| command.name).collect::<Vec<_>>().join("-")
}

/// The flags of a command, sorted, without the global ones.
fn own_flags(path: &Names) -> Vec<&'static Flag> {
    let own = path[path.len() - 1].flags.iter();
    let from_groups = path.iter().skip(1).flat_map(|command| command.inherited_flags);
    let mut flags: Vec<&Flag> = own.chain(from_groups).chain([&HELP]).collect();
    flags.sort_by_key(|flag| flag.name);
    flags
}

fn spelled(flag: &Flag) -> String {
    let short = flag.short.map_or_else(String::new, |short| format!("-{short}, "));
    format!("{short}--{}{}", flag.name, kind(flag))
}

fn is_runnable(command: &Command) -> bool {
    matches!(command.action, Action::Run(_) | Action::Help)
}

fn markdown_of(path: &Names) -> String {
    let mut out = format!("\n### {}\n\n", heading(path));
    let is_runnable = is_runnable(path[path.len() - 1]);
    if is_runnable {
        let _ = writeln!(out, "```text\n{}\n```\n", synopsis(path));
    }
    out.push_str(&prose(about(path)));
    if is_runnable {
        out.push_str(&flag_table(own_flags(path)));
    }
    out
}

/// The name of a command without the program's.
fn heading(path: &Names) -> String {
    path[1..].iter().map(|command| command.name).collect::<Vec<_>>().join(" ")
}

/// A Markdown table after an empty line, without `--help`. Empty if there is no other flag.
pub fn flag_table<'a>(flags: impl IntoIterator<Item = &'a Flag>) -> String {
    let mut rows = String::new();
    for flag in flags.into_iter().filter(|flag| flag.name != HELP.name) {
        let _ = writeln!(rows, "| `{}` | {} |", spelled(flag), meaning(flag));
    }
    if rows.is_empty() { rows } else { format!("\n| option | meaning |\n|---|---|\n{rows}") }
}

fn meaning(flag: &Flag) -> String {
    in_table(&format!("{}{}", flag.usage, default(flag)))
}

fn in_table(text: &str) -> String {
    text.replace('|', "\\|").replace('<', "\\<")
}

/// A piece of a help text.
struct Part {
    /// Indented lines, which stay as they are.
    is_block: bool,
    lines: Vec<&'static str>,
}

fn parts(text: &'static str) -> Vec<Part> {
    let mut parts: Vec<Part> = Vec::new();
    let mut empty = 0;
    for line in text.trim_end().lines() {
        if line.is_empty() {
            empty += 1;
            continue;
        }
        let is_block = line.starts_with(' ');
        match parts.last_mut().filter(|part| part.is_block == is_block) {
            Some(part) => part.lines.extend(std::iter::repeat_n("", empty).chain([line])),
            None => parts.push(Part { is_block, lines: vec![line] }),
        }
        empty = 0;
    }
    parts
}

fn prose(text: &'static str) -> String {
    let part = |part: Part| {
        if part.is_block {
            let lines = part.lines.iter().map(|line| line.strip_prefix("  ").unwrap_or(line));
            format!("```text\n{}\n```\n", lines.collect::<Vec<_>>().join("\n"))
        } else {
            format!("{}\n", in_table(&part.lines.join("\n")))
        }
    };
    parts(text).into_iter().map(part).collect::<Vec<_>>().join("\n")
}

/// The title and the section NAME of a man page.
pub fn man_head(page: &str, source: &str, about: &str) -> String {
    let (title, name) = (roff(&page.to_uppercase()), roff(page));
    format!(".TH \"{title}\" 1 \"\" \"{source}\" \"etcd\"\n.SH NAME\n{name} \\- {}\n", roff(about))
}

/// A term and what it means.
pub fn man_item(term: &str, meaning: &str) -> String {
    format!(".TP\n.B {}\n{}\n", roff(term), roff(meaning))
}

/// The section of references to other pages.
pub fn man_see_also(pages: &[impl AsRef<str>]) -> String {
    let pages: Vec<String> =
        pages.iter().map(|page| format!("\\fB{}\\fP(1)", roff(page.as_ref()))).collect();
    format!(".SH SEE ALSO\n{}\n", pages.join(", "))
}

/// Text that roff shows as it is. A line must not begin with a dot or an apostrophe.
pub fn roff(text: &str) -> String {
    let escaped = text.replace('\\', "\\e").replace('-', "\\-");
    if escaped.starts_with(['.', '\'']) { format!("\\&{escaped}") } else { escaped }
}

fn man_flag(flag: &'static Flag) -> String {
    man_item(&spelled(flag), &format!("{}{}", flag.usage, default(flag)))
}

fn roff_prose(text: &'static str) -> String {
    let part = |part: Part| {
        let line = |line: &&str| {
            if line.is_empty() && !part.is_block { ".PP".to_owned() } else { roff(line) }
        };
        let lines = part.lines.iter().map(line).collect::<Vec<_>>().join("\n");
        if part.is_block { format!(".nf\n{lines}\n.fi\n") } else { format!("{lines}\n") }
    };
    parts(text).into_iter().map(part).collect::<Vec<_>>().join(".PP\n")
}
