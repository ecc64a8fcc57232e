//! Inspection: what lies in the store, and what the members do. Only members of retcd have this service.

use retcd_api::retcdpb::{
    ChangesRequest, ChangesResponse, ChildrenRequest, ChildrenResponse, ConditionsRequest,
    ConditionsResponse, DecodeRequest, DecodeResponse, HistoryRequest, HistoryResponse,
    KindsRequest, KindsResponse, LimitsRequest, LimitsResponse, LocksRequest, LocksResponse,
    MigrationRequest, MigrationResponse, OverviewRequest, OverviewResponse, RulesRequest,
    RulesResponse, SearchRequest, SearchResponse, UsageRequest, UsageResponse,
};

use crate::attempts::Retry;
use crate::namespace::{joined, strip, strip_events};
use crate::{Client, Error};

/// Questions that members of retcd answer, and those of etcd refuse as `Unimplemented`; made by [`Client::inspection`].
///
/// ```no_run
/// # async fn example(client: retcd_client::Client) -> Result<(), retcd_client::Error> {
/// use retcd_client::api::retcdpb::{HistoryRequest, UsageRequest};
///
/// let inspection = client.inspection();
/// let history = inspection.history(HistoryRequest { key: "color".into(), ..Default::default() });
/// for event in history.await?.versions {
///     println!("{event:?}");
/// }
/// for name in inspection.usage(UsageRequest::default()).await?.names {
///     println!("{name:?}");
/// }
/// # Ok(())
/// # }
/// ```
#[derive(Debug, Clone)]
pub struct Inspection {
    client: Client,
}

impl Client {
    /// What lies in the store, and what the members do.
    pub fn inspection(&self) -> Inspection {
        Inspection { client: self.clone() }
    }
}

impl Inspection {
    /// The names right below a prefix, page by page.
    pub async fn children(&self, request: ChildrenRequest) -> Result<ChildrenResponse, Error> {
        let namespace = &self.client.namespace;
        let mut request = request;
        request.prefix = joined(namespace, &request.prefix);
        if !request.after.is_empty() {
            request.after = joined(namespace, &request.after);
        }
        let mut reply: ChildrenResponse =
            self.ask("/retcdpb.Inspection/Children", &request).await?;
        reply.children.iter_mut().for_each(|child| strip(namespace, &mut child.name));
        Ok(reply)
    }

    /// The prefixes that take the most space or change the most.
    pub async fn usage(&self, request: UsageRequest) -> Result<UsageResponse, Error> {
        let namespace = &self.client.namespace;
        let request = UsageRequest { prefix: joined(namespace, &request.prefix), ..request };
        let mut reply: UsageResponse = self.ask("/retcdpb.Inspection/Usage", &request).await?;
        reply.names.iter_mut().for_each(|usage| strip(namespace, &mut usage.name));
        Ok(reply)
    }

    /// The keys whose names contain a text, also deleted ones, page by page.
    pub async fn search(&self, request: SearchRequest) -> Result<SearchResponse, Error> {
        let namespace = &self.client.namespace;
        let mut request = request;
        request.prefix = joined(namespace, &request.prefix);
        if !request.after.is_empty() {
            request.after = joined(namespace, &request.after);
        }
        let mut reply: SearchResponse = self.ask("/retcdpb.Inspection/Search", &request).await?;
        reply.keys.iter_mut().for_each(|found| strip(namespace, &mut found.key));
        strip(namespace, &mut reply.next);
        Ok(reply)
    }

    /// A value in readable form, such as a Kubernetes object as YAML, and its differences from an earlier one.
    pub async fn decode(&self, request: DecodeRequest) -> Result<DecodeResponse, Error> {
        self.ask("/retcdpb.Inspection/Decode", &request).await
    }

    /// The versions of a key that are still stored, the newest first.
    pub async fn history(&self, request: HistoryRequest) -> Result<HistoryResponse, Error> {
        let namespace = &self.client.namespace;
        let request = HistoryRequest { key: joined(namespace, &request.key), ..request };
        let mut reply: HistoryResponse = self.ask("/retcdpb.Inspection/History", &request).await?;
        strip_events(namespace, &mut reply.versions);
        Ok(reply)
    }

    /// The changes under a prefix in a range of revisions, page by page.
    pub async fn changes(&self, mut request: ChangesRequest) -> Result<ChangesResponse, Error> {
        let namespace = &self.client.namespace;
        request.prefix = joined(namespace, &request.prefix);
        if !request.after_key.is_empty() {
            request.after_key = joined(namespace, &request.after_key);
        }
        let mut reply: ChangesResponse = self.ask("/retcdpb.Inspection/Changes", &request).await?;
        strip_events(namespace, &mut reply.events);
        strip(namespace, &mut reply.next_key);
        Ok(reply)
    }

    /// Locks and elections, with those who wait.
    pub async fn locks(&self, request: LocksRequest) -> Result<LocksResponse, Error> {
        let namespace = &self.client.namespace;
        let request = LocksRequest { prefix: joined(namespace, &request.prefix), ..request };
        let mut reply: LocksResponse = self.ask("/retcdpb.Inspection/Locks", &request).await?;
        for lock in &mut reply.locks {
            strip(namespace, &mut lock.name);
            lock.claims.iter_mut().for_each(|claim| strip(namespace, &mut claim.key));
        }
        Ok(reply)
    }

    /// The state, release and load of every member, and who causes the load. Prefixes are those of the store, without a namespace.
    pub async fn overview(&self, request: OverviewRequest) -> Result<OverviewResponse, Error> {
        self.ask("/retcdpb.Inspection/Overview", &request).await
    }

    /// By which rules the cluster computes.
    pub async fn rules(&self) -> Result<RulesResponse, Error> {
        self.ask("/retcdpb.Inspection/Rules", &RulesRequest {}).await
    }

    /// Which members are observers, and which are arbiters.
    pub async fn kinds(&self) -> Result<KindsResponse, Error> {
        self.ask("/retcdpb.Inspection/Kinds", &KindsRequest {}).await
    }

    /// The conditions of the member that answers and, if the request has a timeout, of the others.
    pub async fn conditions(
        &self,
        request: ConditionsRequest,
    ) -> Result<ConditionsResponse, Error> {
        self.ask("/retcdpb.Inspection/Conditions", &request).await
    }

    /// Whether a member can be rolled back to etcd or, at a shadow member, the result of its comparisons.
    pub async fn migration(&self) -> Result<MigrationResponse, Error> {
        self.ask("/retcdpb.Inspection/Migration", &MigrationRequest::default()).await
    }

    /// The limits of users and prefixes with their use, as one member sees it. Prefixes are those of the store, without a namespace.
    pub async fn limits(&self) -> Result<LimitsResponse, Error> {
        self.ask("/retcdpb.Inspection/Limits", &LimitsRequest {}).await
    }

    async fn ask<Q, A>(&self, path: &'static str, request: &Q) -> Result<A, Error>
    where
        Q: prost::Message,
        A: prost::Message + Default,
    {
        self.client.unary(Retry::Repeatable, path, request).await
    }
}
