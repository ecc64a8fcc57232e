//! [`Network`]: connections without sockets, from clients to members and among the members of one cluster.
//!
//! A cut between two members acts as a pulled cable does on TCP: nothing is refused or lost, it only does not arrive. Connections that
//! have not timed out go on when the cut ends.

use std::collections::{BTreeMap, BTreeSet};
use std::io;
use std::pin::Pin;
use std::sync::Arc;
use std::task::{Context, Poll, Waker, ready};

use parking_lot::Mutex;
use retcd_client::{Builder, Client};
use retcd_net::in_process::{Backlog, Connecting, Pipe, Route, URL_PREFIX};
use retcd_net::{Bound, Url};
use tokio::io::{AsyncRead, AsyncWrite, DuplexStream, ReadBuf};

/// How much a connection holds in each direction; then the writer waits.
const BUFFER_BYTES: usize = 256 << 10;

/// The members have the numbers from 0 on.
#[derive(Debug)]
pub(crate) struct Network {
    size: usize,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    listeners: BTreeMap<Url, Backlog>,
    /// The members that have read their files, and answer soon.
    started: BTreeSet<usize>,
    /// Pairs of members, in both orders.
    cuts: BTreeSet<(usize, usize)>,
    /// The tasks that wait for the end of a cut.
    waiting: Vec<Waker>,
}

pub(crate) fn client_url(member: usize) -> Url {
    url("client", member)
}

pub(crate) fn peer_url(member: usize) -> Url {
    url("peer", member)
}

/// Data directories have these texts, so they must not change.
fn url(kind: &str, member: usize) -> Url {
    Url::parse(&format!("{URL_PREFIX}{kind}-{}", member + 1)).expect("a socket may have any name")
}

impl Network {
    pub(crate) fn new(size: usize) -> Arc<Self> {
        Arc::new(Network { size, state: Mutex::default() })
    }

    pub(crate) fn listen(&self, url: &Url) -> Bound {
        let (bound, backlog) = Bound::in_process(url.clone());
        self.state.lock().listeners.insert(url.clone(), backlog);
        bound
    }

    pub(crate) fn set_started(&self, member: usize, is_started: bool) {
        let started = &mut self.state.lock().started;
        if is_started {
            started.insert(member)
        } else {
            started.remove(&member)
        };
    }

    /// Replaces all cuts.
    pub(crate) fn set_cuts(&self, is_cut: impl Fn(usize, usize) -> bool) {
        let pairs = (0..self.size).flat_map(|one| (0..self.size).map(move |other| (one, other)));
        let mut state = self.state.lock();
        state.cuts = pairs.filter(|(one, other)| is_cut(*one, *other)).collect();
        let waiting = std::mem::take(&mut state.waiting);
        drop(state);
        waiting.into_iter().for_each(Waker::wake);
    }

    /// For the connections of one member to the others.
    pub(crate) fn route(self: &Arc<Self>, from: usize) -> Arc<dyn Route> {
        Arc::new(Port { network: self.clone(), from })
    }

    /// A client of these members. `owned` lives as long as the client and its clones.
    pub(crate) fn client(
        self: &Arc<Self>,
        members: impl IntoIterator<Item = usize>,
        owned: impl Send + Sync + 'static,
    ) -> Builder {
        let network = self.clone();
        Client::builder(members.into_iter().map(|member| client_url(member).to_string())).dial_with(
            move |endpoint| {
                let _ = &owned;
                let url = (0..network.size).map(client_url).find(|url| url.as_str() == endpoint)?;
                let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
                Some(std::future::ready(network.push(&url, theirs).map(|()| ours)))
            },
        )
    }

    fn push(&self, url: &Url, pipe: impl Pipe + 'static) -> io::Result<()> {
        let backlog = self.state.lock().listeners.get(url).cloned();
        backlog.ok_or(io::ErrorKind::ConnectionRefused)?.push(pipe)
    }

    fn poll_uncut(&self, pair: (usize, usize), context: &Context<'_>) -> Poll<()> {
        let mut state = self.state.lock();
        if !state.cuts.contains(&pair) {
            return Poll::Ready(());
        }
        if !state.waiting.iter().any(|waker| waker.will_wake(context.waker())) {
            state.waiting.push(context.waker().clone());
        }
        Poll::Pending
    }
}

/// Where one member is attached.
#[derive(Debug)]
struct Port {
    network: Arc<Network>,
    from: usize,
}

impl Route for Port {
    fn connect(&self, url: &Url) -> Option<Connecting> {
        let to = (0..self.network.size).find(|member| peer_url(*member) == *url)?;
        let (network, url, pair) = (self.network.clone(), url.clone(), (self.from, to));
        Some(Box::pin(async move {
            std::future::poll_fn(|context| network.poll_uncut(pair, context)).await;
            // New members ask each other whether the cluster exists, and would all wait for answers that none gives yet.
            if network.state.lock().started.is_disjoint(&[pair.0, pair.1].into()) {
                return Err(io::ErrorKind::ConnectionRefused.into());
            }
            let (ours, theirs) = tokio::io::duplex(BUFFER_BYTES);
            let link = |stream| Link { stream, network: network.clone(), pair };
            network.push(&url, link(theirs))?;
            Ok(Box::new(link(ours)) as Box<dyn Pipe>)
        }))
    }
}

/// One end of a connection between two members.
struct Link {
    stream: DuplexStream,
    network: Arc<Network>,
    pair: (usize, usize),
}

impl std::fmt::Debug for Link {
    fn fmt(&self, formatter: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        formatter.debug_tuple("Link").field(&self.pair).finish()
    }
}

impl AsyncRead for Link {
    fn poll_read(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        buffer: &mut ReadBuf<'_>,
    ) -> Poll<io::Result<()>> {
        ready!(self.network.poll_uncut(self.pair, context));
        Pin::new(&mut self.stream).poll_read(context, buffer)
    }
}

impl AsyncWrite for Link {
    fn poll_write(
        mut self: Pin<&mut Self>,
        context: &mut Context<'_>,
        bytes: &[u8],
    ) -> Poll<io::Result<usize>> {
        Pin::new(&mut self.stream).poll_write(context, bytes)
    }

    fn poll_flush(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_flush(context)
    }

    fn poll_shutdown(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<io::Result<()>> {
        Pin::new(&mut self.stream).poll_shutdown(context)
    }
}
