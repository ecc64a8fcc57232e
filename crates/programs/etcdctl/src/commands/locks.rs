//! `locks`: the holders and waiters of locks and elections.

pub(super) mod report;
pub(super) mod source;

use retcd_api::retcdpb::{Lock, LocksRequest};
use retcd_client::Error;
use retcd_command_line::{Action, Command, EXTRA, Failure, Invocation};
use retcd_go_format::json::{array, object};
use retcd_key_file::lease_text;

use self::report::{Report, json_bytes, json_owner, or_unknown, ttl};
use self::source::{Owner, Source, read_permitted};
use crate::lock_queues::{self, VALUE_BYTES, is_claim};
use crate::print::{Format, printable};

/// The most that `Inspection.Locks` returns.
const LOCKS_MAX: i64 = 10_000;

pub(super) const COMMAND: Command = Command {
    operands: "[prefix | name]",
    short: "Shows the holders and waiters of locks and elections",
    long: "Lists the locks and elections under a prefix: who holds each, for how long, the \
           remaining TTL of the holder's lease, and the number of waiters. With the name of a \
           lock, it shows that lock's queue.\n\n\
           The oldest key under NAME/ holds the lock. If that key has no lease or belongs to a \
           nested lock, the lock is shown as blocked by it.\n\n\
           etcd members do not record authors and times. With them, and without a prefix, only \
           the first 10000 keys are searched.",
    ..Command::new("locks", EXTRA, Action::Run(run))
};

/// The locks to print.
struct Listing {
    locks: Vec<Lock>,
    /// The holder of each lock, or the whole queue of the named one.
    owners: Vec<Owner>,
    is_named: bool,
    is_cut: bool,
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let (session, prefix) = report::open(invocation)?;
    let found =
        session.block_on(async { read(&Source::choose(&session, prefix).await?, prefix).await });
    let (listing, mut report) = found.map_err(|error| report::explained(&error))?;
    if session.printer.format == Format::Json {
        return report.print_json(&json(&listing));
    }
    let Listing { locks, owners, is_named, .. } = &listing;
    if *is_named {
        let row = |(at, owner)| queue_row(&mut report, &locks[0], at == 0, owner);
        let rows: Vec<_> = owners.iter().enumerate().map(row).collect();
        return report.print_table(["STATE", "WHO", "FOR", "TTL", "LEASE"], &rows, "");
    }
    let row = |(lock, holder)| lock_row(&mut report, lock, holder);
    let rows: Vec<_> = locks.iter().zip(owners).map(row).collect();
    report.print_table(["NAME", "HOLDER", "HELD", "TTL", "WAITING"], &rows, "No locks found.")
}

async fn read(source: &Source, prefix: &[u8]) -> Result<(Listing, Report), Error> {
    let (found, is_narrowed) = read_permitted(prefix, async |prefix, budget| {
        let request = LocksRequest { prefix: prefix.to_vec().into(), limit: LOCKS_MAX };
        lock_queues::list(&source.client, request, budget).await
    })
    .await?;
    let mut locks = found.locks;
    let is_named = !prefix.is_empty() && locks.iter().any(|lock| lock.name == prefix);
    locks.retain(|lock| !is_named || lock.name == prefix);
    let shown = if is_named { usize::MAX } else { 1 };
    let keys = locks.iter().flat_map(|lock| lock.claims.iter().take(shown)).cloned().collect();
    let owners = source.owners(keys).await?;
    let mut report = Report::new(source).await;
    report.note_gaps(prefix, is_narrowed && !is_named, found.more);
    Ok((Listing { locks, owners, is_named, is_cut: found.more }, report))
}

fn lock_row(report: &mut Report, lock: &Lock, holder: &Owner) -> [String; 5] {
    let who = if is_claim(lock, &holder.kv) {
        who(holder).unwrap_or_else(|| format!("lease {}", lease_text(holder.kv.lease)))
    } else {
        format!("blocked by {}", printable(&holder.kv.key))
    };
    let (held, waiting) = (or_unknown(held(report, lock, holder)), lock.claims.len() - 1);
    [printable(&lock.name), who, held, ttl(holder.ttl), waiting.to_string()]
}

fn queue_row(report: &mut Report, lock: &Lock, is_first: bool, owner: &Owner) -> [String; 5] {
    let (state, who) = if is_claim(lock, &owner.kv) {
        (if is_first { "holds" } else { "waits" }, who(owner))
    } else {
        report.note(format!("The lock is blocked by {}", printable(&owner.kv.key)));
        ("blocks", Report::who(owner.created.as_ref()))
    };
    let time =
        if is_first { held(report, lock, owner) } else { report.age(owner.created.as_ref()) };
    let lease = (owner.kv.lease != 0).then(|| lease_text(owner.kv.lease));
    [state.to_owned(), or_unknown(who), or_unknown(time), ttl(owner.ttl), or_unknown(lease)]
}

/// The value that a leader has published, and the author of the key.
fn who(owner: &Owner) -> Option<String> {
    let (value, author) = (&owner.kv.value, Report::who(owner.created.as_ref()));
    if value.is_empty() {
        return author;
    }
    let value = printable(value) + if value.len() == VALUE_BYTES { "…" } else { "" };
    Some(author.map_or_else(|| value.clone(), |author| format!("{value} ({author})")))
}

/// How long the lock has been held, or at most: since it was requested.
fn held(report: &mut Report, lock: &Lock, holder: &Owner) -> Option<String> {
    if let Some(since) = lock.since.as_ref().filter(|since| since.time_ms > 0) {
        return report.age(Some(since));
    }
    let requested = report.age(holder.created.as_ref())?;
    report.note("≤ marks the time since the request: it is not known when the lock was acquired.");
    Some(format!("≤{requested}"))
}

fn json(listing: &Listing) -> String {
    let lock = |(lock, holder): (&Lock, &Owner)| {
        let first = object(|fields| {
            json_owner(fields, holder);
            json_bytes(fields, "value", &holder.kv.value);
            fields.true_only("value_truncated", holder.kv.value.len() == VALUE_BYTES);
            let acquired = lock.since.as_ref().map_or(0, |since| since.time_ms);
            fields.number_unless_zero("acquire_time_ms", acquired);
        });
        object(|fields| {
            json_bytes(fields, "name", &lock.name);
            fields.json(if is_claim(lock, &holder.kv) { "holder" } else { "blocked_by" }, first);
            fields.json("waiting", lock.claims.len() - 1);
            if listing.is_named {
                let waiter = |owner| object(|fields| json_owner(fields, owner));
                fields.json("waiters", array(listing.owners[1..].iter().map(waiter)));
            }
        })
    };
    object(|fields| {
        fields.json("locks", array(listing.locks.iter().zip(&listing.owners).map(lock)));
        fields.json("more", listing.is_cut);
    })
}
