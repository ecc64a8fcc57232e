//! `services`: the endpoints that are registered in the format of etcd's gRPC resolver.

use std::collections::BTreeMap;

use retcd_api::mvccpb::KeyValue;
use retcd_client::naming::Endpoint;
use retcd_client::{Client, Error};
use retcd_command_line::{Action, Command, EXTRA, Failure, Invocation};
use retcd_go_format::json::{array, object};

use super::locks::report::{self, Report, json_bytes, json_owner, or_unknown, ttl};
use super::locks::source::{Owner, Source, read_permitted};
use crate::lock_queues::{Budget, RESULT_BYTES_MAX, detached, scan};
use crate::print::{Format, printable};

pub(super) const COMMAND: Command = Command {
    operands: "[prefix | service]",
    short: "Shows registered services and their instances",
    long: "Lists the services under a prefix, with the number of their instances. With the name \
           of a service, it shows each instance: its address, who registered it and how long ago, \
           the remaining TTL of its lease, and its metadata.\n\n\
           An instance is a key SERVICE/ID whose value is JSON with an Addr, as etcd's gRPC \
           resolver reads it. An instance without a lease stays registered after it dies.\n\n\
           Without a prefix, only the first 10000 keys are searched. etcd members do not record \
           authors and times.",
    ..Command::new("services", EXTRA, Action::Run(run))
};

#[derive(Default)]
struct Listing {
    services: BTreeMap<Vec<u8>, Counts>,
    is_cut: bool,
}

#[derive(Default)]
struct Counts {
    instances: usize,
    without_lease: usize,
}

struct Instance {
    address: String,
    /// JSON. As text it takes a fraction of the memory of a parsed value.
    metadata: Option<String>,
}

fn run(invocation: &Invocation) -> Result<(), Failure> {
    let (session, prefix) = report::open(invocation)?;
    let found =
        session.block_on(async { read(&Source::choose(&session, prefix).await?, prefix).await });
    let (listing, instances, mut report) = found.map_err(|error| report::explained(&error))?;
    if session.printer.format == Format::Json {
        return report.print_json(&json(&listing, &instances));
    }
    if instances.is_empty() {
        let row = |(name, counts): (&Vec<u8>, &Counts)| {
            [printable(name), counts.instances.to_string(), counts.without_lease.to_string()]
        };
        let rows: Vec<_> = listing.services.iter().map(row).collect();
        let header = ["SERVICE", "INSTANCES", "WITHOUT LEASE"];
        return report.print_table(header, &rows, "No services found.");
    }
    let row = |(instance, owner): &(Instance, Owner)| {
        [
            printable(instance.address.as_bytes()),
            or_unknown(Report::who(owner.created.as_ref())),
            or_unknown(report.age(owner.created.as_ref())),
            ttl(owner.ttl),
            printable(instance.metadata.as_deref().unwrap_or_default().as_bytes()),
        ]
    };
    let rows: Vec<_> = instances.iter().map(row).collect();
    report.print_table(["ADDRESS", "WHO", "FOR", "TTL", "METADATA"], &rows, "")
}

/// There are instances only if `prefix` is the name of a service.
async fn read(
    source: &Source,
    prefix: &[u8],
) -> Result<(Listing, Vec<(Instance, Owner)>, Report), Error> {
    let count = async |prefix: &[u8], budget| count(&source.client, prefix, budget).await;
    let (mut listing, is_narrowed) = read_permitted(prefix, count).await?;
    let is_named = !prefix.is_empty() && listing.services.contains_key(prefix);
    let (mut instances, mut keys, mut bytes) = (Vec::new(), Vec::new(), 0);
    if is_named {
        // A resolver uses every key under the name, also those of nested services.
        let mut counts = Counts::default();
        let is_complete = scan(&source.client, &[prefix, b"/"].concat(), Budget::ALL, |kv| {
            let Some((_, endpoint)) = decode(kv) else { return true };
            if bytes > RESULT_BYTES_MAX {
                return false;
            }
            bytes += size_of::<(Instance, Owner)>() + kv.key.len() + kv.value.len();
            let metadata = (!endpoint.metadata.is_null()).then(|| endpoint.metadata.to_string());
            instances.push(Instance { address: endpoint.addr, metadata });
            keys.push(detached(kv));
            counts.add(kv);
            true
        })
        .await?;
        listing = Listing { services: [(prefix.to_vec(), counts)].into(), is_cut: !is_complete };
    }
    let instances = instances.into_iter().zip(source.owners(keys).await?).collect();
    let mut report = Report::new(source).await;
    report.note_gaps(prefix, is_narrowed && !is_named, listing.is_cut);
    Ok((listing, instances, report))
}

async fn count(client: &Client, prefix: &[u8], budget: Budget) -> Result<Listing, Error> {
    let (mut services, mut bytes) = (BTreeMap::<Vec<u8>, Counts>::new(), 0);
    let is_complete = scan(client, prefix, budget, |kv| {
        // A prefix that ends inside the ID covers only some instances of the service.
        let found = decode(kv).filter(|(name, _)| prefix.len() <= name.len() + 1);
        let Some((name, _)) = found else { return true };
        if !services.contains_key(name) {
            bytes += size_of::<(Vec<u8>, Counts)>() + name.len();
            if bytes > RESULT_BYTES_MAX {
                return false;
            }
        }
        services.entry(name.to_vec()).or_default().add(kv);
        true
    })
    .await?;
    Ok(Listing { services, is_cut: !is_complete })
}

impl Counts {
    fn add(&mut self, kv: &KeyValue) {
        self.instances += 1;
        self.without_lease += usize::from(kv.lease == 0);
    }
}

/// The service and the endpoint of an instance. Its ID has no slash, unless it is the address.
fn decode(kv: &KeyValue) -> Option<(&[u8], Endpoint)> {
    let endpoint = Endpoint::decode(&kv.value).filter(|endpoint| !endpoint.addr.is_empty())?;
    let before_address = kv.key.strip_suffix(format!("/{}", endpoint.addr).as_bytes());
    let name = before_address.or_else(|| Some(&kv.key[..memchr::memrchr(b'/', &kv.key)?]))?;
    Some((name, endpoint))
}

fn json(listing: &Listing, instances: &[(Instance, Owner)]) -> String {
    let endpoint = |(instance, owner): &(Instance, Owner)| {
        object(|fields| {
            fields.string("address", &instance.address);
            json_owner(fields, owner);
            if let Some(metadata) = &instance.metadata {
                fields.json("metadata", metadata);
            }
        })
    };
    let service = |(name, counts): (&Vec<u8>, &Counts)| {
        object(|fields| {
            json_bytes(fields, "name", name);
            fields.json("instances", counts.instances);
            fields.json("without_lease", counts.without_lease);
            if !instances.is_empty() {
                fields.json("endpoints", array(instances.iter().map(endpoint)));
            }
        })
    };
    object(|fields| {
        fields.json("services", array(listing.services.iter().map(service)));
        fields.json("more", listing.is_cut);
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn service(key: &'static str, value: &'static str) -> Option<String> {
        let kv = KeyValue { key: key.into(), value: value.into(), ..Default::default() };
        decode(&kv).map(|(name, _)| printable(name))
    }

    #[test]
    fn the_service_is_the_key_without_the_id() {
        assert_eq!(service("a/web/1", r#"{"Addr":"h:80"}"#).as_deref(), Some("a/web"));
        assert_eq!(service("web/unix:///s", r#"{"Addr":"unix:///s"}"#).as_deref(), Some("web"));
    }

    #[test]
    fn other_keys_are_no_instances() {
        assert_eq!(service("web", r#"{"Addr":"h:80"}"#), None);
        assert_eq!(service("web/1", r#"{"replicas":3}"#), None);
        assert_eq!(service("web/1", "h:80"), None);
    }
}
