//! Maintenance of one member: status, alarms, defragmentation, snapshots. The member is one of the client's endpoints,
//! so a client for this purpose has exactly one.

use std::future::poll_fn;
use std::pin::Pin;
use std::task::{Context, Poll};

use futures_core::Stream;
use retcd_api::etcdserverpb::alarm_request::AlarmAction;
use retcd_api::etcdserverpb::downgrade_request::DowngradeAction;
use retcd_api::etcdserverpb::{
    AlarmMember, AlarmRequest, AlarmResponse, DefragmentRequest, DefragmentResponse,
    DowngradeRequest, DowngradeResponse, HashKvRequest, HashKvResponse, MoveLeaderRequest,
    MoveLeaderResponse, SnapshotRequest, SnapshotResponse, StatusRequest, StatusResponse,
};
use retcd_api::retcdpb::{Limit, SetLimitRequest, SetLimitResponse};
use tokio::time::Instant;

use crate::attempts::Retry;
use crate::connection::responses::TimedResponses;
use crate::{Client, Error};

impl Client {
    /// Sets the limit of a user or a prefix; only members of retcd have limits. An amount of 0 means none, and -1 stays as it is.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use retcd_client::api::retcdpb::{Amounts, Limit};
    ///
    /// let allowed = Some(Amounts { writes: 200, ..Amounts::default() });
    /// client.set_limit(Limit { user: "ci".to_owned(), allowed, ..Limit::default() }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn set_limit(&self, limit: Limit) -> Result<SetLimitResponse, Error> {
        let request = SetLimitRequest { limit: Some(limit) };
        self.unary(Retry::Idempotent, "/retcdpb.Operations/SetLimit", &request).await
    }

    /// The status of the member: version, size of the database, leader, indexes.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// let status = client.status().await?;
    /// println!("{} with {} bytes", status.version, status.db_size);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn status(&self) -> Result<StatusResponse, Error> {
        self.unary(Retry::Repeatable, "/etcdserverpb.Maintenance/Status", &StatusRequest {}).await
    }

    /// The hash of all keys up to `revision`, 0 for the newest.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// println!("{:08x}", client.hash_kv(0).await?.hash);
    /// # Ok(())
    /// # }
    /// ```
    pub async fn hash_kv(&self, revision: i64) -> Result<HashKvResponse, Error> {
        self.unary(
            Retry::Repeatable,
            "/etcdserverpb.Maintenance/HashKV",
            &HashKvRequest { revision },
        )
        .await
    }

    /// The active alarms of all members.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// for alarm in client.alarm_list().await?.alarms {
    ///     client.alarm_disarm(alarm).await?;
    /// }
    /// # Ok(())
    /// # }
    /// ```
    pub async fn alarm_list(&self) -> Result<AlarmResponse, Error> {
        let request = AlarmRequest { action: AlarmAction::Get.into(), ..Default::default() };
        self.unary(Retry::Repeatable, "/etcdserverpb.Maintenance/Alarm", &request).await
    }

    /// Ends one alarm, as [`Self::alarm_list`] reported it.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use retcd_api::etcdserverpb::{AlarmMember, AlarmType};
    ///
    /// let alarm = AlarmType::Nospace.into();
    /// client.alarm_disarm(AlarmMember { member_id: 0x8e9e_05c5_2164_694d, alarm }).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn alarm_disarm(&self, alarm: AlarmMember) -> Result<AlarmResponse, Error> {
        let request = AlarmRequest {
            action: AlarmAction::Deactivate.into(),
            member_id: alarm.member_id,
            alarm: alarm.alarm,
        };
        self.unary(Retry::Once, "/etcdserverpb.Maintenance/Alarm", &request).await
    }

    /// Gives free pages of the member's database file back to the file system. The member answers no other requests
    /// meanwhile.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.defragment().await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn defragment(&self) -> Result<DefragmentResponse, Error> {
        self.unary(Retry::Once, "/etcdserverpb.Maintenance/Defragment", &DefragmentRequest {}).await
    }

    /// Makes another member the leader. Only the present leader accepts this.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// client.move_leader(0x8e9e_05c5_2164_694d).await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn move_leader(&self, target_id: u64) -> Result<MoveLeaderResponse, Error> {
        self.unary(
            Retry::Once,
            "/etcdserverpb.Maintenance/MoveLeader",
            &MoveLeaderRequest { target_id },
        )
        .await
    }

    /// Checks, starts or cancels a downgrade of the cluster to `version`.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// use retcd_api::etcdserverpb::downgrade_request::DowngradeAction;
    ///
    /// client.downgrade(DowngradeAction::Validate, "3.6.0").await?;
    /// # Ok(())
    /// # }
    /// ```
    pub async fn downgrade(
        &self,
        action: DowngradeAction,
        version: &str,
    ) -> Result<DowngradeResponse, Error> {
        let request = DowngradeRequest { action: action.into(), version: version.to_owned() };
        self.unary(Retry::Once, "/etcdserverpb.Maintenance/Downgrade", &request).await
    }

    /// Begins to receive the member's whole database, as it is at this moment. The timeout of the client covers all of
    /// it.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
    /// let mut snapshot = client.snapshot().await?;
    /// let mut bytes = 0;
    /// while let Some(piece) = snapshot.next().await? {
    ///     bytes += piece.blob.len();
    /// }
    /// println!("{bytes} bytes");
    /// # Ok(())
    /// # }
    /// ```
    pub async fn snapshot(&self) -> Result<Snapshot, Error> {
        let deadline = self.timeout.map(|timeout| Instant::now() + timeout);
        let path = "/etcdserverpb.Maintenance/Snapshot";
        let pieces = self.responses(Retry::Once, path, &SnapshotRequest {}).await?;
        Ok(Snapshot { pieces: TimedResponses::new(pieces, deadline) })
    }
}

/// A database that is being received; made by [`Client::snapshot`].
#[derive(Debug)]
pub struct Snapshot {
    pieces: TimedResponses<SnapshotResponse>,
}

impl Snapshot {
    /// The next piece; `None` after the last one. The last 32 bytes are a SHA-256 of all before them.
    pub async fn next(&mut self) -> Result<Option<SnapshotResponse>, Error> {
        poll_fn(|context| self.pieces.poll_message(context)).await
    }
}

impl Stream for Snapshot {
    type Item = Result<SnapshotResponse, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        self.get_mut().pieces.poll_message(context).map(Result::transpose)
    }
}
