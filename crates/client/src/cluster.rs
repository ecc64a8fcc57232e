//! Members of the cluster.

use std::time::Duration;

use retcd_api::etcdserverpb::{
    MemberAddRequest, MemberAddResponse, MemberListRequest, MemberListResponse,
    MemberPromoteRequest, MemberPromoteResponse, MemberRemoveRequest, MemberRemoveResponse,
    MemberUpdateRequest, MemberUpdateResponse,
};
use retcd_api::retcdpb::{JoinTokenRequest, JoinTokenResponse};

use crate::attempts::Retry;
use crate::{Client, Error};

/// How new an answer has to be.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, Default)]
pub enum Consistency {
    /// Not older than the last change: a quorum has confirmed it.
    #[default]
    Linearizable,
    /// As one member knows it. Quick, also without a quorum, and maybe old.
    Serializable,
}

/// Whether a new member votes.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Suffrage {
    /// It counts for the quorum from now on, also before it is started.
    Voter,
    /// It only follows, until it is [promoted](Client::member_promote).
    Learner,
}

impl Client {
    /// The members of the cluster.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use retcd_client::Consistency;
    ///
    /// for member in client.members(Consistency::Linearizable).await?.members {
    ///     println!("{:x} {}", member.id, member.name);
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn members(&self, consistency: Consistency) -> Result<MemberListResponse, Error> {
        let request = MemberListRequest { linearizable: consistency == Consistency::Linearizable };
        self.unary(Retry::Repeatable, "/etcdserverpb.Cluster/MemberList", &request).await
    }

    /// Adds a member with these peer URLs. A voter counts for the quorum at once, also before it is
    /// started.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use retcd_client::Suffrage;
    ///
    /// let added = client.add_member(["http://10.0.0.8:2380"], Suffrage::Learner).await?;
    /// println!("{:x}", added.member.unwrap_or_default().id);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add_member(
        &self,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
        suffrage: Suffrage,
    ) -> Result<MemberAddResponse, Error> {
        let request = MemberAddRequest {
            peer_ur_ls: peer_urls.into_iter().map(Into::into).collect(),
            is_learner: suffrage == Suffrage::Learner,
        };
        self.unary(Retry::Once, "/etcdserverpb.Cluster/MemberAdd", &request).await
    }

    /// Adds an observer with these peer URLs: a member that serves clients and never votes. Members of etcd refuse this as
    /// `Unimplemented`.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.add_observer(["http://10.1.0.8:2380"]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn add_observer(
        &self,
        peer_urls: impl IntoIterator<Item = impl Into<String>>,
    ) -> Result<MemberAddResponse, Error> {
        let peer_ur_ls = peer_urls.into_iter().map(Into::into).collect();
        let request = MemberAddRequest { peer_ur_ls, is_learner: true };
        self.unary(Retry::Once, "/retcdpb.Operations/AddObserver", &request).await
    }

    /// A token for `etcd --join-token` that is valid for `ttl`, in whole seconds. Members of etcd refuse this as `Unimplemented`.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// println!("{}", client.join_token(std::time::Duration::from_secs(600)).await?);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn join_token(&self, ttl: Duration) -> Result<String, Error> {
        let request =
            JoinTokenRequest { ttl_seconds: ttl.as_secs().max(1).try_into().unwrap_or(i64::MAX) };
        let reply: JoinTokenResponse =
            self.unary(Retry::Repeatable, "/retcdpb.Operations/JoinToken", &request).await?;
        Ok(reply.token)
    }

    /// Removes a member for good; its id never comes back.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.member_remove(0x8e9e_05c5_2164_694d).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn member_remove(&self, id: u64) -> Result<MemberRemoveResponse, Error> {
        self.unary(Retry::Once, "/etcdserverpb.Cluster/MemberRemove", &MemberRemoveRequest { id })
            .await
    }

    /// Changes the peer URLs of a member.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.member_update(0x8e9e_05c5_2164_694d, vec!["http://10.0.0.9:2380".into()]).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn member_update(
        &self,
        id: u64,
        peer_urls: Vec<String>,
    ) -> Result<MemberUpdateResponse, Error> {
        let request = MemberUpdateRequest { id, peer_ur_ls: peer_urls };
        self.unary(Retry::Once, "/etcdserverpb.Cluster/MemberUpdate", &request).await
    }

    /// Makes a learner a voter.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.member_promote(0x8e9e_05c5_2164_694d).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn member_promote(&self, id: u64) -> Result<MemberPromoteResponse, Error> {
        self.unary(Retry::Once, "/etcdserverpb.Cluster/MemberPromote", &MemberPromoteRequest { id })
            .await
    }
}
