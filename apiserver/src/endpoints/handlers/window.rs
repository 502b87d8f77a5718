//! Offset paging, search and sorting of lists for the dashboard's tables: the parameters `pintle.offset`,
//! `pintle.search` and `pintle.order`.
//!
//! Upstream's pagination only goes forward, and gives no count with a selector. A window shows nothing that the full
//! list would not, and `remainingItemCount` counts the items after it.

use pintle_api::status::Status;

use crate::protocol::request::Query;
use crate::registry::{ListOptions, Page};

#[derive(Debug)]
pub(super) struct Window {
    offset: usize,
    limit: usize,
    /// Words that `namespace/name` has to contain.
    words: Vec<String>,
    is_newest_first: bool,
}

/// Maximum number of search words. Each is matched against every name.
const WORDS: usize = 16;

impl Window {
    /// Returns the window that `query` requests, if any, and removes the limit from `options`.
    ///
    /// # Errors
    /// 400 for invalid parameters.
    pub fn take(query: &Query, options: &mut ListOptions) -> Result<Option<Self>, Status> {
        let Some(offset) = query.number("pintle.offset")? else { return Ok(None) };
        let offset = usize::try_from(offset).map_err(|_| Status::bad_request("pintle.offset may not be negative"))?;
        let words: Vec<String> =
            query.text("pintle.search").split_whitespace().take(WORDS + 1).map(str::to_lowercase).collect();
        if words.len() > WORDS {
            return Err(Status::bad_request(format!("pintle.search may have {WORDS} words at most")));
        }
        if !options.continue_token.is_empty() {
            return Err(Status::bad_request("pintle.offset and continue exclude each other"));
        }
        let is_newest_first = match query.text("pintle.order") {
            "" | "name" => false,
            "newest" => true,
            other => return Err(Status::bad_request(format!("pintle.order is {other:?}; write name or newest"))),
        };
        let limit = Some(std::mem::take(&mut options.limit)).filter(|limit| *limit > 0).unwrap_or(usize::MAX);
        Ok(Some(Self { offset, limit, words, is_newest_first }))
    }

    pub fn cut(&self, page: &mut Page) {
        let objects = &mut page.objects;
        objects.retain(|object| self.words.iter().all(|word| object.key.contains(word.as_str())));
        if self.is_newest_first {
            objects.sort_by_key(|object| std::cmp::Reverse(object.revision));
        }
        let end = self.offset.saturating_add(self.limit).min(objects.len());
        page.remaining = i64::try_from(objects.len() - end).ok();
        objects.truncate(end);
        objects.drain(..self.offset.min(end));
    }
}
