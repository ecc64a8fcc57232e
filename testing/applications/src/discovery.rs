//! Calls to ten registered servers, which restart one after the other, and sometimes fail.

use std::cell::Cell;
use std::collections::VecDeque;
use std::time::{Duration, Instant};

use futures_util::future::{join_all, try_join_all};
use retcd_client::api::health::HealthCheckRequest;
use retcd_client::api::health::health_client::HealthClient;
use retcd_client::naming::{
    Endpoint, Endpoints, Policy, Registration, Resolver, ServiceChannel, resolve,
};
use retcd_client::tonic::{Request, Status};
use retcd_client::{Get, Tls};
use tokio::time::{error::Elapsed, sleep, timeout};

use crate::oracle::{App, LIMIT, Oracle};
use crate::service::{Mode, STREAM_TIME, Server};

const SERVICE: &str = "app/service";
const SERVERS: usize = 10;
const DEADLINE: Duration = Duration::from_secs(2);

const NO_FAILURE: &str = "a rolling restart fails no call";
const IN_TIME: &str = "a call to a service honors its deadline";

pub(crate) async fn run(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    oracle.require(&[NO_FAILURE]);
    let starts = apps.iter().cycle().take(SERVERS).map(|app| start(app, Mode::Serve));
    let mut servers = VecDeque::from(try_join_all(starts).await?);
    // Calls that start before this time may go to a server that has crashed or hangs.
    let excused_until = Cell::new(Instant::now());
    let policies = [Policy::RoundRobin, Policy::PickFirst].into_iter().cycle();
    let callers = try_join_all(apps.iter().zip(policies).map(async |(app, policy)| {
        let service = Resolver::new(&app.client, SERVICE).policy(policy).resolve().await?;
        join_all([true, false, false].map(async |is_stream| {
            while oracle.pace(150).await {
                let started = Instant::now();
                let outcome = call(service.channel(), is_stream).await;
                oracle.check(IN_TIME, outcome.is_ok(), &app.name);
                if started > excused_until.get() {
                    let has_succeeded = matches!(outcome, Ok(Ok(())));
                    oracle.check(
                        NO_FAILURE,
                        has_succeeded,
                        format_args!("{policy:?}: {outcome:?}"),
                    );
                }
            }
        }))
        .await;
        anyhow::Ok(())
    }));
    let restarts = async {
        for app in apps.iter().cycle() {
            // Slow enough that a list of endpoints that lags by `LIMIT` still has a live server.
            sleep(Duration::from_millis(400)).await;
            if !oracle.pace(200).await {
                break;
            }
            servers.push_back(start(app, Mode::Serve).await?);
            let (server, registration) = servers.pop_front().expect("a server was added");
            let mode = match oracle.below(12) {
                0 => Mode::Close,
                1 => Mode::Hang,
                _ => Mode::Drain,
            };
            let pause = if mode == Mode::Hang { DEADLINE * 2 } else { STREAM_TIME };
            if mode != Mode::Drain {
                excused_until.set(Instant::now() + pause + Duration::from_secs(1));
            }
            server.set(mode);
            sleep(pause).await;
            let key = format!("{SERVICE}/{}", server.address);
            drop(server);
            registration.deregister().await?;
            let is_removed = oracle.read(Get::key(&key)).await.kvs.is_empty();
            oracle.check("deregistering removes the endpoint", is_removed, key);
        }
        anyhow::Ok(())
    };
    tokio::try_join!(callers, restarts, Box::pin(unusable_servers(oracle, apps)))?;
    check_resolver(oracle, &apps[0]).await
}

/// Registers a server that closes every connection, and revokes its lease again and again.
async fn unusable_servers(oracle: &Oracle, apps: &[App]) -> anyhow::Result<()> {
    let started = Instant::now();
    let (server, _registration) = start(&apps[0], Mode::Close).await?;
    let lease = async || {
        let stored = oracle.read(Get::key(format!("{SERVICE}/{}", server.address))).await;
        stored.kvs.first().map(|kv| kv.lease)
    };
    while oracle.pace(4000).await {
        if let Some(lease) = lease().await {
            let _ = oracle.admin().lease_revoke(lease).await;
        }
        let registered = async {
            while lease().await.is_none() {
                oracle.pace(400).await;
            }
        };
        let is_registered = timeout(3 * LIMIT, registered).await.is_ok();
        oracle.check("a registration outlives its lease", is_registered, &server.address);
    }
    let rate = server.accepted() / apps.len() as u64 / started.elapsed().as_secs().max(1);
    oracle.check("redials back off", rate <= 10, format_args!("{rate} per second and client"));
    Ok(())
}

async fn check_resolver(oracle: &Oracle, app: &App) -> anyhow::Result<()> {
    let channel = resolve(&app.client, SERVICE).await?.channel();
    let outcome = call(channel, false).await;
    let has_succeeded = matches!(outcome, Ok(Ok(())));
    oracle.check("a channel outlives its handle", has_succeeded, format_args!("{outcome:?}"));

    let empty = resolve(&app.client, "app/empty").await?;
    oracle.check(IN_TIME, call(empty.channel(), false).await.is_ok(), "without endpoints");

    let resolver = Resolver::new(&app.client, SERVICE).tls(Tls::new().ca_pem("no certificate"));
    oracle.check("bad TLS settings fail at once", resolver.resolve().await.is_err(), "no error");
    Ok(())
}

async fn start(app: &App, mode: Mode) -> anyhow::Result<(Server, Registration)> {
    let server = Server::start(mode).await?;
    let service = Endpoints::new(&app.client, SERVICE)?;
    let registration = service.register(Endpoint::new(&server.address), LIMIT).await?;
    Ok((server, registration))
}

/// The outer error means that the call has outlasted its deadline.
async fn call(channel: ServiceChannel, is_stream: bool) -> Result<Result<(), Status>, Elapsed> {
    let (mut stub, mut request) =
        (HealthClient::new(channel), Request::new(HealthCheckRequest::default()));
    request.set_timeout(DEADLINE);
    let call = async {
        if !is_stream {
            return stub.check(request).await.map(drop);
        }
        let mut stream = stub.watch(request).await?.into_inner();
        while stream.message().await?.is_some() {}
        Ok(())
    };
    timeout(DEADLINE + Duration::from_secs(1), call).await
}
