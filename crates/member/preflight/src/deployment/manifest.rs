//! Reads the etcd container of a static pod manifest, as the kubelet would start it.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use retcd_config::{host, yaml_to_json};
use serde::Deserialize;
use serde_json::Value;

use super::mounts::{Mount, Mounts};
use super::{Deployment, require_etcd};

/// Linux's limit for one argument or variable. Nested references could grow exponentially.
const EXPANDED_BYTES_MAX: usize = 128 << 10;

#[derive(Default, Deserialize)]
#[serde(default)]
struct PodSpec {
    containers: Vec<Container>,
    volumes: Vec<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Container {
    name: String,
    command: Vec<String>,
    args: Vec<String>,
    env: Vec<Variable>,
    env_from: Vec<Value>,
    working_dir: PathBuf,
    volume_mounts: Vec<VolumeMount>,
    resources: Value,
    security_context: Value,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct Variable {
    name: String,
    value: String,
    value_from: Option<Value>,
}

#[derive(Default, Deserialize)]
#[serde(default, rename_all = "camelCase")]
struct VolumeMount {
    name: String,
    mount_path: PathBuf,
    sub_path: String,
    sub_path_expr: String,
    read_only: String,
}

/// Values by name, or why only the kubelet knows them.
type Variables = BTreeMap<String, Result<String, String>>;

pub(super) fn read(bytes: &[u8]) -> Result<Deployment, String> {
    let pod = yaml_to_json(bytes)?;
    if pod["kind"] != "Pod" {
        return Err(
            "it does not have `kind: Pod`; kubeadm's is /etc/kubernetes/manifests/etcd.yaml"
                .to_owned(),
        );
    }
    let spec = PodSpec::deserialize(&pod["spec"]).map_err(|error| format!("spec: {error}"))?;
    let container = etcd_container(&spec)?;
    let variables = variables(container)?;
    let words = container.command.iter().chain(&container.args);
    let mut arguments =
        words.map(|word| expand(word, &variables)).collect::<Result<Vec<_>, _>>()?;
    // Otherwise the program is the image's entry point.
    if arguments.first().is_some_and(|word| !word.starts_with('-')) {
        require_etcd(&arguments.remove(0))?;
    }
    let volumes = container.volume_mounts.iter().map(|it| mount(it, &spec, &variables));
    let volumes = volumes.collect::<Result<_, _>>()?;
    let limit = container.resources["limits"]["memory"].as_str().unwrap_or("0");
    let memory_bytes = match quantity(limit) {
        Some(0) => u64::MAX,
        Some(bytes) => bytes,
        None => return Err(format!("the memory limit {limit:?} is not a quantity")),
    };
    let settings = variables.into_iter().filter(|(name, _)| name.starts_with("ETCD_"));
    let contexts = [&container.security_context, &pod["spec"]["securityContext"]];
    let user = contexts.iter().find_map(|it| it["runAsUser"].as_str()?.parse().ok());
    Ok(Deployment {
        arguments,
        variables: settings
            .map(|(name, value)| value.map(|it| (name, it)))
            .collect::<Result<_, _>>()?,
        memory_bytes: memory_bytes.min(host::machine_memory_bytes()),
        mounts: Some(Mounts { working_dir: container.working_dir.clone(), volumes }),
        other_user: user.filter(|id| *id != 0),
    })
}

fn etcd_container(spec: &PodSpec) -> Result<&Container, String> {
    let runs_etcd = |it: &&Container| it.command.first().is_some_and(|it| require_etcd(it).is_ok());
    let named = spec.containers.iter().find(|it| it.name == "etcd");
    let servers: Vec<_> = spec.containers.iter().filter(runs_etcd).collect();
    match (named, &servers[..]) {
        (Some(container), _) | (None, &[container]) => Ok(container),
        (None, []) => Err("no container runs etcd directly or has that name".to_owned()),
        (None, _) => Err("several containers run etcd: use --pid".to_owned()),
    }
}

fn variables(container: &Container) -> Result<Variables, String> {
    let unknown = |what: &str| format!("{what} is known only in the running pod: use --pid");
    if !container.env_from.is_empty() {
        return Err(unknown("envFrom"));
    }
    let mut variables = Variables::new();
    for Variable { name, value, value_from } in &container.env {
        let value =
            if value_from.is_some() { Err(unknown(name)) } else { expand(value, &variables) };
        variables.insert(name.clone(), value);
    }
    Ok(variables)
}

fn mount(mount: &VolumeMount, spec: &PodSpec, variables: &Variables) -> Result<Mount, String> {
    let volume = spec.volumes.iter().find(|volume| volume["name"] == *mount.name);
    let volume = volume.ok_or_else(|| format!("there is no volume {:?}", mount.name))?;
    let sub_path = Path::new(&mount.sub_path).join(expand(&mount.sub_path_expr, variables)?);
    Ok(Mount {
        path: Path::new("/").join(&mount.mount_path),
        host_path: volume["hostPath"]["path"].as_str().map(|it| Path::new(it).join(sub_path)),
        is_read_only: ["true", "yes", "y", "on"].contains(&&*mount.read_only.to_lowercase()),
    })
}

/// Replaces `$(NAME)` and `$$`. As in Kubernetes, a reference to an undefined variable stays.
fn expand(text: &str, variables: &Variables) -> Result<String, String> {
    let (mut expanded, mut rest) = (String::new(), text);
    while let Some((before, after)) = rest.split_once('$') {
        expanded += before;
        let reference = after.strip_prefix('(').and_then(|it| it.split_once(')'));
        if let Some((name, after)) = reference {
            expanded +=
                &variables.get(name).cloned().unwrap_or_else(|| Ok(format!("$({name})")))?;
            if expanded.len() > EXPANDED_BYTES_MAX {
                return Err(format!("a value with $({name}) is too long to start a process"));
            }
            rest = after;
        } else {
            expanded.push('$');
            rest = after.strip_prefix('$').unwrap_or(after);
        }
    }
    Ok(expanded + rest)
}

/// Parses a Kubernetes quantity, such as `1.5Gi`, `500M` or `1e9`.
#[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "the cast saturates")]
fn quantity(text: &str) -> Option<u64> {
    let number = text.trim_end_matches(char::is_alphabetic);
    let suffix = &text[number.len()..];
    let binary = ["Ki", "Mi", "Gi", "Ti", "Pi", "Ei"].into_iter().zip(1..);
    let decimal = ["m", "", "k", "M", "G", "T", "P", "E"].into_iter().zip(-1..);
    let binary = binary.map(|(name, power)| (name, 1024_f64.powi(power)));
    let decimal = decimal.map(|(name, power)| (name, 1000_f64.powi(power)));
    let (_, factor) = binary.chain(decimal).find(|(name, _)| *name == suffix)?;
    let number = number.parse::<f64>().ok().filter(|number| *number >= 0.0)?;
    Some((number * factor).ceil() as u64)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quantities_have_binary_or_decimal_suffixes() {
        let valid = ["1.5Gi", "500M", "1e3", "7", "1500m"].map(quantity);
        assert_eq!(valid, [3 << 29, 500_000_000, 1000, 7, 2].map(Some));
        assert_eq!(["", "Gi", "1GB", "-1", "inf"].map(quantity), [None; 5]);
    }

    #[test]
    fn references_are_expanded_once() {
        let variables = [("A".to_owned(), Ok("$(A)x".to_owned()))].into();
        let expanded = expand("$(A) $$(A) $(B) $A $( $", &variables);
        assert_eq!(expanded.unwrap(), "$(A)x $(A) $(B) $A $( $");
    }

    #[test]
    fn the_user_of_the_container_overrides_that_of_the_pod() {
        let user = |context: &str| {
            let container = format!("{{name: etcd, securityContext: {context}}}");
            let spec = format!("securityContext: {{runAsUser: 7}}, containers: [{container}]");
            read(format!("{{kind: Pod, spec: {{{spec}}}}}").as_bytes()).unwrap().other_user
        };
        assert_eq!(["{}", "{runAsUser: 8}", "{runAsUser: 0}"].map(user), [Some(7), Some(8), None]);
    }

    #[test]
    fn unusable_manifests_are_explained() {
        for (container, error) in [
            ("{name: api, command: [kube-apiserver]}", "no container"),
            ("{command: [etcd]}, {command: [/bin/etcd]}", "several containers"),
            ("{name: etcd, command: [sh, -c, etcd]}", "not etcd"),
            ("{name: etcd, command: [/etcd-wrapper]}", "Gardener"),
            ("{name: etcd, command: etcd}", "expected a sequence"),
            ("{name: etcd, args: [--name=$(IP)], env: [{name: IP, valueFrom: {}}]}", "IP is known"),
            ("{name: etcd, volumeMounts: [{name: data}]}", "no volume"),
        ] {
            let text = format!("{{kind: Pod, spec: {{containers: [{container}]}}}}");
            let found = read(text.as_bytes()).err().unwrap();
            assert!(found.contains(error), "{found}");
        }
        for text in ["", "[1]", "data-dir: /data"] {
            assert!(read(text.as_bytes()).err().unwrap().contains("kind: Pod"));
        }
    }

    #[test]
    fn references_do_not_expand_without_limit() {
        let variables = Variables::from([("A".to_owned(), Ok("a".repeat(100_000)))]);
        assert!(expand("$(A)", &variables).is_ok());
        assert!(expand("$(A)$(A)", &variables).is_err());
    }
}
