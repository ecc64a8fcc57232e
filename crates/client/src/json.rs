//! Values as types: read, written and watched as JSON.

use std::collections::VecDeque;
use std::fmt;
use std::future::poll_fn;
use std::marker::PhantomData;
use std::pin::Pin;
use std::task::{Context, Poll, ready};

use bytes::Bytes;
use futures_core::Stream;
use retcd_api::etcdserverpb::{PutResponse, WatchCreateRequest};
use retcd_api::mvccpb::event::EventType;
use retcd_api::mvccpb::{Event, KeyValue};
use serde_core::Serialize;
use serde_core::de::DeserializeOwned;

use crate::{Client, Get, IntoBytes, Put, Subscription};

/// Why a typed value could not be read or written.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub enum Error {
    /// A call failed.
    Client(crate::Error),
    /// The value of a key is something else than the type wants.
    Value {
        /// The key.
        key: Bytes,
        /// What does not fit, and where.
        reason: String,
    },
}

impl fmt::Display for Error {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Error::Client(error) => error.fmt(formatter),
            Error::Value { key, reason } => write!(formatter, "value of key {key:?}: {reason}"),
        }
    }
}

impl std::error::Error for Error {
    fn source(&self) -> Option<&(dyn std::error::Error + 'static)> {
        if let Error::Client(error) = self { error.source() } else { None }
    }
}

impl From<crate::Error> for Error {
    fn from(error: crate::Error) -> Self {
        Error::Client(error)
    }
}

/// Reads the value of a key that is there.
///
/// # Errors
/// [`Error::Value`] when it is something else.
pub fn value<T: DeserializeOwned>(kv: &KeyValue) -> Result<T, Error> {
    serde_json::from_slice(&kv.value)
        .map_err(|error| Error::Value { key: kv.key.clone(), reason: error.to_string() })
}

impl Client {
    /// Reads the value of a key as JSON; `None` when there is no such key.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// client.put_json("limits/api", &(10, 60)).await?;
    /// let limit: Option<(u32, u32)> = client.get_json("limits/api").await?;
    /// assert_eq!(limit, Some((10, 60)));
    /// # Ok(())
    /// # }
    /// ```
    ///
    /// # Errors
    /// [`json::Error::Value`](Error::Value) for a value of another kind.
    pub async fn get_json<T: DeserializeOwned>(
        &self,
        key: impl IntoBytes,
    ) -> Result<Option<T>, Error> {
        let reply = self.range(Get::key(key)).await?;
        reply.kvs.first().map(value).transpose()
    }

    /// Writes a value as JSON.
    ///
    /// # Errors
    /// [`json::Error::Value`](Error::Value) for one that JSON cannot express, such as a map whose keys are no text.
    pub async fn put_json<T: Serialize + ?Sized>(
        &self,
        key: impl IntoBytes,
        value: &T,
    ) -> Result<PutResponse, Error> {
        let key = key.into_bytes();
        let text = serde_json::to_vec(value)
            .map_err(|error| Error::Value { key: key.clone(), reason: error.to_string() })?;
        Ok(self.put(Put::new(key, text)).await?)
    }

    /// Watches keys whose values are JSON. Returns at once: await [`JsonWatch::created`] before a
    /// write that the watch must see.
    ///
    /// ```no_run
    /// # async fn example(client: retcd_client::Client) -> Result<(), Box<dyn std::error::Error>> {
    /// use retcd_client::Watch;
    ///
    /// let mut limits = client.watch_json::<(u32, u32)>(Watch::prefix("limits/"));
    /// loop {
    ///     let change = limits.next().await?;
    ///     match change.value {
    ///         Some((calls, seconds)) => println!("{:?}: {calls} in {seconds} s", change.key),
    ///         None => println!("{:?}: no limit any more", change.key),
    ///     }
    /// }
    /// # }
    /// ```
    pub fn watch_json<T: DeserializeOwned>(
        &self,
        request: impl Into<WatchCreateRequest>,
    ) -> JsonWatch<T> {
        JsonWatch {
            subscription: self.subscribe(request),
            unread: VecDeque::new(),
            value: PhantomData,
        }
    }
}

/// A change of a key whose value is a `T`.
#[derive(Debug, Clone, PartialEq, Eq)]
#[non_exhaustive]
pub struct Change<T> {
    /// The key.
    pub key: Bytes,
    /// Its new value; `None` when it was deleted.
    pub value: Option<T>,
    /// The revision of the change.
    pub revision: i64,
}

/// Typed changes, one after the other; made by [`Client::watch_json`].
#[derive(Debug)]
pub struct JsonWatch<T> {
    subscription: Subscription,
    unread: VecDeque<Event>,
    value: PhantomData<fn() -> T>,
}

impl<T: DeserializeOwned> JsonWatch<T> {
    /// As [`Subscription::created`].
    pub async fn created(&mut self) -> Result<i64, Error> {
        Ok(self.subscription.created().await?)
    }

    /// The next change. May be dropped at any point and called again.
    ///
    /// # Errors
    /// [`Error::Value`] for a value that is something else: the next call returns the change after it. Any other error ends
    /// the watch, as in [`Subscription::next`].
    pub async fn next(&mut self) -> Result<Change<T>, Error> {
        poll_fn(|context| self.poll_change(context)).await
    }

    fn poll_change(&mut self, context: &mut Context<'_>) -> Poll<Result<Change<T>, Error>> {
        loop {
            while let Some(event) = self.unread.pop_front() {
                let is_deletion = event.r#type() == EventType::Delete;
                let Some(kv) = event.kv else { continue };
                let value = if is_deletion { None } else { Some(value(&kv)?) };
                let change = Change { key: kv.key, value, revision: kv.mod_revision };
                return Poll::Ready(Ok(change));
            }
            self.unread = ready!(self.subscription.poll_events(context))?.events.into();
        }
    }
}

/// Ends when the watch does.
impl<T: DeserializeOwned> Stream for JsonWatch<T> {
    type Item = Result<Change<T>, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        if self.unread.is_empty() && self.subscription.has_ended() {
            return Poll::Ready(None);
        }
        self.get_mut().poll_change(context).map(Some)
    }
}
