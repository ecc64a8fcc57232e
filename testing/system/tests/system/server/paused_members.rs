//! A member that stood still answers by what the cluster has by now, not by what it remembers.

use std::time::Duration;

use retcd_api::authpb::Permission;
use retcd_api::authpb::permission::Type;
use retcd_api::error::RpcError;
use retcd_api::etcdserverpb::{
    AuthEnableRequest, AuthRoleAddRequest, AuthRoleGrantPermissionRequest, AuthUserAddRequest,
    AuthUserGrantRoleRequest, AuthUserRevokeRoleRequest, CompactionRequest, PutRequest,
};
use retcd_client::{Client, Error, Txn, key};
use retcd_testkit::fixture::assert_refused;
use retcd_testkit::{Cluster, Plan};

/// Calls are made so long before the member goes on.
const HEAD_START: Duration = Duration::from_millis(50);
const USER: &str = "user";

struct Paused {
    cluster: Cluster,
    slot: usize,
    /// The user at the member that will stand still.
    user: Client,
    root: Client,
}

impl Paused {
    /// A cluster with authentication. The user may read and write the key `own`.
    async fn start() -> Self {
        let mut cluster = Cluster::start(Plan::new(3)).await;
        let leader = cluster.leader().await;
        let slot = cluster.others(&[leader])[0];
        let client = |slot| Client::builder([cluster.endpoint(slot)]).build().unwrap();
        let open = client(leader);
        for role in ["root", "role"] {
            // The role root exists once a user gets it, or is created here.
            let _ = open.role_add(AuthRoleAddRequest { name: role.to_owned() }).await;
        }
        let perm = Permission {
            perm_type: Type::Readwrite.into(),
            key: "own".into(),
            ..Permission::default()
        };
        let grant = AuthRoleGrantPermissionRequest { name: "role".to_owned(), perm: Some(perm) };
        open.role_grant_permission(grant).await.unwrap();
        for (name, role) in [("root", "root"), (USER, "role")] {
            let password = name.to_owned();
            let add = AuthUserAddRequest { name: name.to_owned(), password, ..Default::default() };
            open.user_add(add).await.unwrap();
            grant_role(&open, name, role).await;
        }
        open.auth_enable(AuthEnableRequest {}).await.unwrap();
        let user = client(slot).with_credentials(USER, USER);
        let root = open.with_credentials("root", "root");
        Paused { cluster, slot, user, root }
    }

    /// Makes `change` while the member stands still, and the call of the user just before it goes on.
    async fn call<T: Send + 'static>(
        &mut self,
        change: impl AsyncFnOnce(&Client),
        call: impl Future<Output = Result<T, Error>> + Send + 'static,
    ) -> Result<T, Error> {
        self.user.log_in_now().await.unwrap();
        self.cluster.pause(self.slot);
        change(&self.root).await;
        let call = tokio::spawn(call);
        tokio::time::sleep(HEAD_START).await;
        self.cluster.resume(self.slot);
        call.await.unwrap()
    }
}

async fn grant_role(client: &Client, user: &str, role: &str) {
    let grant = AuthUserGrantRoleRequest { user: user.to_owned(), role: role.to_owned() };
    client.user_grant_role(grant).await.unwrap();
}

#[tokio::test]
async fn a_former_administrator_does_not_compact() {
    let mut paused = Paused::start().await;
    for number in 0..5 {
        grant_role(&paused.root, USER, "root").await;
        let put = PutRequest { key: "own".into(), ..PutRequest::default() };
        let revision = paused.root.put(put).await.unwrap().header.unwrap().revision;
        let revoke = async |root: &Client| {
            let (name, role) = (USER.to_owned(), "root".to_owned());
            root.user_revoke_role(AuthUserRevokeRoleRequest { name, role }).await.unwrap();
        };
        let user = paused.user.clone();
        let compact = async move {
            user.compact(CompactionRequest { revision, ..CompactionRequest::default() }).await
        };
        println!("round {number}");
        assert_refused(paused.call(revoke, compact).await, &RpcError::PermissionDenied);
    }
}

#[tokio::test]
async fn the_keys_of_a_lease_are_shown_to_who_may_read_them() {
    let mut paused = Paused::start().await;
    for number in 0..5 {
        let lease: i64 = paused.root.grant_lease(Duration::from_secs(600)).await.unwrap().id.into();
        let attach = async |root: &Client| {
            let key = format!("secret{number}").into();
            root.put(PutRequest { key, lease, ..PutRequest::default() }).await.unwrap();
        };
        let user = paused.user.clone();
        let names = async move { user.lease_time_to_live(lease, true).await };
        assert_refused(paused.call(attach, names).await, &RpcError::PermissionDenied);
    }
}

#[tokio::test]
async fn a_lease_is_renewed_by_who_may_write_its_keys() {
    let mut paused = Paused::start().await;
    for number in 0..5 {
        let lease: i64 = paused.root.grant_lease(Duration::from_secs(600)).await.unwrap().id.into();
        let attach = async |root: &Client| {
            let key = format!("secret{number}").into();
            root.put(PutRequest { key, lease, ..PutRequest::default() }).await.unwrap();
        };
        let user = paused.user.clone();
        let renewal = async move { user.lease_keep_alive_once(lease).await };
        assert_refused(paused.call(attach, renewal).await, &RpcError::PermissionDenied);
    }
}

#[tokio::test]
async fn a_transaction_that_only_compares_needs_a_majority() {
    let mut cluster = Cluster::start(Plan::new(3)).await;
    let leader = cluster.leader().await;
    let client = Client::builder([cluster.endpoint(leader)]).build().unwrap();
    let exists = || Txn::new().when(key("key").exists());
    assert!(!client.txn(exists()).await.unwrap().succeeded);
    let others = cluster.others(&[leader]);
    for slot in &others {
        cluster.pause(*slot);
    }
    let answer = client.with_timeout(Duration::from_millis(1500)).txn(exists()).await;
    assert!(answer.is_err(), "{answer:?}");
    for slot in &others {
        cluster.resume(*slot);
    }
    cluster.leader().await;
    assert!(!client.txn(exists()).await.unwrap().succeeded);
}
