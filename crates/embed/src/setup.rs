//! [`Setup`]: what a member keeps over its restarts: the checked configuration, its place in the network, its port and directory.

use std::sync::Arc;

use retcd_net::listener;
use retcd_ports::listeners::{self, ClientListener, Listeners, Scope, TlsMode};
use retcd_server::host::Files;

use crate::disk::Disk;
use crate::network::{Network, client_url, peer_url};
use crate::port::FreePort;
use crate::scratch::Scratch;
use crate::{Config, Error};

/// The program's segments of 64 MiB would be most of a start's time, and of a member's memory.
const SEGMENT_BYTES: u64 = 4 << 20;
const SEGMENT_BYTES_IN_MEMORY: u64 = 1 << 20;
/// The program's map of 1 TiB would leave address space for only a hundred members.
const MAP_BYTES_MIN: u64 = 16 << 30;

/// The flags with which a member is reached by others.
pub(crate) const PEER_URLS: [&str; 2] = ["listen-peer-urls", "initial-advertise-peer-urls"];
/// The flags with which it finds them.
pub(crate) const OTHER_MEMBERS: [&str; 4] =
    ["initial-cluster", "join", "discovery-srv", "discovery-endpoints"];
const CLIENT_URLS: [&str; 2] = ["listen-client-urls", "advertise-client-urls"];

#[derive(Debug)]
pub(crate) struct Setup {
    pub(crate) config: Arc<retcd_config::Config>,
    pub(crate) network: Arc<Network>,
    /// The member's number in the network.
    pub(crate) number: usize,
    _port: Option<FreePort>,
    scratch: Option<Scratch>,
}

impl Setup {
    pub(crate) fn new(config: Config, network: Arc<Network>, number: usize) -> Result<Self, Error> {
        let (config, port) = with_client_urls(with_peer_urls(config, number)?, number)?;
        let (dir, scratch) = match config.dir.clone() {
            Some(dir) if dir.as_os_str().is_empty() => {
                return Err(Error::config("the data directory has no name"));
            }
            // The program may change its working directory later.
            Some(dir) => (std::path::absolute(dir).map_err(Error::start)?, None),
            None => {
                let scratch = Scratch::create().map_err(Error::start)?;
                (scratch.data_dir(), Some(scratch))
            }
        };
        let config = config.path("data-dir", &dir).load()?;
        let mut listened = config.listen_client_urls.iter().chain(&config.listen_peer_urls);
        if let Some(url) = listened.find(|url| url.port() == Some(0)) {
            return Err(Error::Config(format!(
                "no client could find {url}: use Config::on_free_port"
            )));
        }
        config.log_warnings();
        Ok(Setup { config: Arc::new(config), network, number, _port: port, scratch })
    }

    pub(crate) fn new_disk(&self) -> Disk {
        Disk::new(self.scratch.is_none())
    }

    pub(crate) fn files(&self, disk: Disk) -> Files {
        let largest = Files::default().map_bytes;
        let wanted =
            self.config.quota_backend_bytes.map(|quota| quota.saturating_mul(8).max(MAP_BYTES_MIN));
        let wanted =
            wanted.and_then(|bytes| usize::try_from(bytes.checked_next_power_of_two()?).ok());
        Files {
            log: Arc::new(disk),
            segment_bytes_max: if self.scratch.is_some() {
                SEGMENT_BYTES_IN_MEMORY
            } else {
                SEGMENT_BYTES
            },
            map_bytes: wanted.map_or(largest, |bytes| bytes.min(largest)),
            waits_for_lock: false,
        }
    }

    /// Binds the ports, and joins the network.
    pub(crate) fn listen(&self) -> Result<Listeners, listeners::Error> {
        let Setup { config, network, number, .. } = self;
        let (client, peer) = (client_url(*number), peer_url(*number));
        let mut listeners = listeners::open_with(config, &mut |url| {
            let is_in_process = *url == client || *url == peer;
            if is_in_process {
                Ok(network.listen(url))
            } else {
                listener::bind(url, config.socket_options)
            }
        })?;
        if !config.listen_client_urls.contains(&client) {
            let bound = network.listen(&client);
            listeners.clients.push(ClientListener {
                bound,
                scope: Scope::Client,
                tls_mode: TlsMode::Plain,
            });
        }
        listeners.dialer = listeners.dialer.with_route(network.route(*number));
        Ok(listeners)
    }
}

fn with_peer_urls(config: Config, number: usize) -> Result<Config, Error> {
    if config.given(&PEER_URLS).is_some() {
        return Ok(config);
    }
    if let Some(flag) = config.given(&OTHER_MEMBERS) {
        return Err(Error::Config(format!(
            "--{flag} needs a port for the other members: set {}",
            PEER_URLS.join(" and ")
        )));
    }
    Ok(in_process_peer(config, number))
}

/// Gives the member a name, if it has none, and its peer URL in the network.
pub(crate) fn in_process_peer(config: Config, number: usize) -> Config {
    let name = name(&config, number);
    let config = config.set("name", name);
    PEER_URLS.into_iter().fold(config, |config, flag| config.set(flag, peer_url(number)))
}

pub(crate) fn name(config: &Config, number: usize) -> String {
    config.value("name").map_or_else(|| format!("member-{}", number + 1), str::to_owned)
}

fn with_client_urls(config: Config, number: usize) -> Result<(Config, Option<FreePort>), Error> {
    let (url, port) = match (config.given(&CLIENT_URLS), config.has_free_port) {
        (Some(flag), true) => {
            return Err(Error::Config(format!(
                "--{flag} cannot be used with Config::on_free_port"
            )));
        }
        (Some(_), false) => return Ok((config, None)),
        (None, false) => (client_url(number).to_string(), None),
        (None, true) => {
            let port = FreePort::reserve()
                .map_err(|error| Error::Start(format!("find a free port: {error}")))?;
            let scheme = if config.is_on("cert-file") || config.is_on("auto-tls") {
                "https"
            } else {
                "http"
            };
            (format!("{scheme}://{}", port.address), Some(port))
        }
    };
    Ok((CLIENT_URLS.into_iter().fold(config, |config, flag| config.set(flag, &url)), port))
}
