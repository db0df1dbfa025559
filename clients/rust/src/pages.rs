//! Long results, read page by page as they are consumed.

use std::{
    fmt,
    pin::Pin,
    task::{Context, Poll},
    time::Duration,
};

use futures_util::{
    Stream, StreamExt, TryStreamExt,
    stream::{self, BoxStream},
};

use crate::{
    calls::{Method, Read},
    client::Client,
    error::Error,
    stubs::kv::{self, ReadMode},
};

/// The server's own bound.
const PAGE_ITEMS_MAX: usize = 10_000;

/// A stream over a paginated result, which fetches pages as needed. Set its options before reading the first item.
///
/// Call [`next`](Self::next) for each item, or use the `StreamExt` methods of `futures` or `tokio-stream`.
#[must_use = "nothing is read before items are taken"]
pub struct Pages<Q: Paged> {
    client: Client,
    request: Q,
    /// At most the given number of items.
    limit: usize,
    reading: Option<BoxStream<'static, Result<Q::Item, Error>>>,
}

/// A request with a paginated result.
pub trait Paged: Method + Read + Unpin {
    /// The type of the items.
    type Item: Send + 'static;

    /// Returns the items of a page, and the token for the next page.
    fn page(response: Self::Response) -> (Vec<Self::Item>, String);

    /// Returns a mutable reference to the request's page token.
    fn page_token(&mut self) -> &mut String;

    /// Limits the number of items.
    fn want(&mut self, _limit: usize) {}
}

impl<Q: Paged> Pages<Q> {
    pub(crate) fn new(client: &Client, request: Q) -> Self {
        Self { client: client.clone(), request, limit: usize::MAX, reading: None }
    }

    pub(crate) fn having(mut self, change: impl FnOnce(&mut Q)) -> Self {
        change(&mut self.request);
        self
    }

    /// Stops after the given number of items.
    pub fn limit(mut self, limit: usize) -> Self {
        self.limit = limit;
        self.having(|request| request.want(limit))
    }

    /// Sets the consistency of the read, overriding the node's `read_mode` setting.
    pub fn read_mode(self, mode: ReadMode) -> Self {
        self.having(|request| *request.mode() = mode.into())
    }

    /// Returns the next item, or `None` at the end. The stream ends after an error.
    pub async fn next(&mut self) -> Option<Result<Q::Item, Error>> {
        StreamExt::next(self).await
    }

    /// Returns all items.
    pub async fn collect(self) -> Result<Vec<Q::Item>, Error> {
        self.try_collect().await
    }
}

impl<Q: Paged> Stream for Pages<Q> {
    type Item = Result<Q::Item, Error>;

    fn poll_next(self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<Option<Self::Item>> {
        let Self { client, request, limit, reading } = self.get_mut();
        let reading = reading.get_or_insert_with(|| read(client.clone(), request.clone()).take(*limit).boxed());
        reading.poll_next_unpin(context)
    }
}

impl<Q: Paged> fmt::Debug for Pages<Q> {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.debug_struct("Pages").finish_non_exhaustive()
    }
}

fn read<Q: Paged>(client: Client, request: Q) -> impl Stream<Item = Result<Q::Item, Error>> + Send + 'static {
    let pages = stream::try_unfold(Some((client, request)), |left| async {
        let Some((client, mut request)) = left else { return Ok::<_, Error>(None) };
        let response = client.run(request.clone(), Q::REPETITION, Duration::ZERO).await?;
        let (items, token) = Q::page(response);
        let left = (!token.is_empty()).then(|| {
            *request.page_token() = token;
            (client, request)
        });
        Ok(Some((stream::iter(items.into_iter().map(Ok::<_, Error>)), left)))
    });
    pages.try_flatten()
}

macro_rules! paged {
    ($($request:ident: $field:ident of $item:ty $(, up to $size:ident)?;)*) => {$(
        impl Paged for kv::$request {
            type Item = $item;

            fn page(response: Self::Response) -> (Vec<Self::Item>, String) {
                (response.$field, response.next_page_token)
            }

            fn page_token(&mut self) -> &mut String {
                &mut self.page_token
            }

            $(fn want(&mut self, limit: usize) {
                if self.$size == 0 {
                    self.$size = limit.min(PAGE_ITEMS_MAX) as u32;
                }
            })?
        }
    )*};
}

paged! {
    ScanRequest: entries of kv::ScanEntry;
    RangeRequest: entries of kv::RangeEntry, up to limit;
    HashScanRequest: entries of kv::FieldValue;
    SetScanRequest: members of bytes::Bytes;
    LeaseListRequest: lease_ids of u64, up to page_size;
}
