//! Logins, authenticated requests, and changes of users and roles.

use std::fs;

use anyhow::{Result, ensure};
use rcgen::{KeyPair, PKCS_RSA_SHA256};
use retcd_api::authpb::{Permission, UserAddOptions, permission};
use retcd_api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthUserListRequest, AuthUserListResponse, AuthenticateRequest,
    AuthenticateResponse, PutRequest, RangeRequest,
};
use tokio::try_join;

use crate::client::{Channel, Method};
use crate::costs::run::{Run, Workload};
use crate::costs::table::Unit::Cpu;
use crate::process::ServerCommand;
use crate::requests::{CLIENTS, check_count, get, key, put, repeat, under};

pub(super) const WORKLOADS: &[Workload] = &[
    Workload {
        name: "logins",
        about: "N logins at the default bcrypt cost",
        sizes: [4, 40],
        rows: &[("login", Cpu)],
        run: |run| Box::pin(logins(run)),
    },
    Workload {
        name: "simple-token",
        about: "N gets by a non-root user with a simple token",
        sizes: [3_000, 30_000],
        rows: &[("get", Cpu)],
        run: |run| Box::pin(gets(run, &run.server)),
    },
    Workload {
        name: "jwt",
        about: "N gets by a non-root user with an RS256 token",
        sizes: [3_000, 30_000],
        rows: &[("get", Cpu)],
        run: |run| Box::pin(jwt_gets(run)),
    },
    Workload {
        name: "non-root-lease",
        about: "20 puts by a non-root user on a lease with N keys",
        sizes: [5_000, 50_000],
        rows: &[("put", Cpu)],
        run: |run| Box::pin(non_root_puts(run)),
    },
    Workload {
        name: "users-and-roles",
        about: "create N users, each with its own role",
        sizes: [50, 500],
        rows: &[("create", Cpu)],
        run: |run| Box::pin(users_and_roles(run)),
    },
];

const USER: &str = "app";
/// The keys that `USER` may access.
const PREFIX: &str = "/app/";
const PASSWORD: &str = "etcd-bench";

async fn logins(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    enable_auth(&client).await?;
    let logins = repeat(run.size, 2, async |_| login(&client, USER).await.map(drop));
    run.record("login", cluster.write_cpu(logins).await?);
    Ok(())
}

async fn jwt_gets(run: &Run) -> Result<()> {
    let path = run.dir.join("jwt.key");
    fs::write(&path, KeyPair::generate_for(&PKCS_RSA_SHA256)?.serialize_pem())?;
    let flag = format!("--auth-token=jwt,priv-key={},sign-method=RS256,ttl=1h", path.display());
    gets(run, &run.server.with_flags(&[flag])).await
}

async fn gets(run: &Run, server: &ServerCommand) -> Result<()> {
    const KEYS: u64 = 100;
    let cluster = run.start_with(server, 1).await?;
    let client = cluster.connect().await?;
    client.load(KEYS, |n| put(PREFIX, n, 256)).await?;
    enable_auth(&client).await?;
    let user = login(&client, USER).await?;
    let gets = repeat(run.size, CLIENTS, async |n| user.read(&get(key(PREFIX, n % KEYS)), 1).await);
    run.record("get", cluster.read_cpu(gets).await?);
    Ok(())
}

async fn non_root_puts(run: &Run) -> Result<()> {
    const PUTS: u64 = 20;
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    let leased = |n| PutRequest { lease: 1, ..put(PREFIX, n, 16) };
    client.grant(1).await?;
    client.load(run.size, leased).await?;
    enable_auth(&client).await?;
    let user = login(&client, USER).await?;
    cluster.settle().await?;
    let puts = repeat(PUTS, 1, async |n| user.send(Method::Put, &leased(run.size + n)).await);
    let used = cluster.write_cpu(puts).await?;
    check_count("keys", user.count(PREFIX).await?, run.size + PUTS)?;
    run.record("put", used);
    Ok(())
}

async fn users_and_roles(run: &Run) -> Result<()> {
    let cluster = run.start().await?;
    let client = cluster.connect().await?;
    enable_auth(&client).await?;
    let root = login(&client, "root").await?;
    // Without passwords, because bcrypt would hide all other costs.
    let create = repeat(run.size, 1, async |n| add_user(&root, &format!("user{n}"), "").await);
    let used = cluster.write_cpu(create).await?;
    let list: AuthUserListResponse =
        root.request(Method::UserList, &AuthUserListRequest {}).await?;
    check_count("users", list.users.len() as u64, run.size + 2)?;
    run.record("create", used);
    Ok(())
}

async fn enable_auth(client: &Channel) -> Result<()> {
    try_join!(add_user(client, "root", PASSWORD), add_user(client, USER, PASSWORD))?;
    client.send(Method::AuthEnable, &AuthEnableRequest {}).await?;
    ensure!(client.revision().await.is_err(), "the server still serves anonymous reads");
    Ok(())
}

/// Adds a user with a role of the same name, which may access the keys under `/name/`.
async fn add_user(client: &Channel, name: &str, password: &str) -> Result<()> {
    let user = AuthUserAddRequest {
        name: name.into(),
        password: password.into(),
        options: Some(UserAddOptions { no_password: password.is_empty() }),
        ..AuthUserAddRequest::default()
    };
    client.send(Method::UserAdd, &user).await?;
    client.send(Method::RoleAdd, &AuthRoleAddRequest { name: name.into() }).await?;
    let RangeRequest { key, range_end, .. } = under(&format!("/{name}/"));
    let perm = Some(Permission { perm_type: permission::Type::Readwrite.into(), key, range_end });
    let grant = AuthRoleGrantPermissionRequest { name: name.into(), perm };
    client.send(Method::RoleGrantPermission, &grant).await?;
    let grant = AuthUserGrantRoleRequest { user: name.into(), role: name.into() };
    client.send(Method::UserGrantRole, &grant).await
}

async fn login(client: &Channel, name: &str) -> Result<Channel> {
    let request = AuthenticateRequest { name: name.into(), password: PASSWORD.into() };
    let response: AuthenticateResponse = client.request(Method::Authenticate, &request).await?;
    ensure!(!response.token.is_empty(), "a login returned no token");
    let mut user = client.clone();
    user.set_token(response.token.try_into()?);
    Ok(user)
}
