//! Names of earlier releases, kept so that code written against them compiles.

pub mod api {
    use crate::api::{Request, Response, respond};
    use crate::series::Source;

    #[deprecated(note = "renamed to `Response`")]
    pub type Answer = Response;

    #[deprecated(note = "renamed to `respond`")]
    pub fn answer(source: &dyn Source, request: &Request<'_>) -> Response {
        respond(source, request)
    }
}

pub mod promql_limits {
    #[deprecated(note = "renamed to `WORK_BETWEEN_CHECKS`")]
    pub const WORK_UNASKED: u64 = crate::promql::limits::WORK_BETWEEN_CHECKS;
}

pub mod tsdb {
    #[deprecated(note = "renamed to `ScrapeCounts`")]
    pub type Told = crate::tsdb::ScrapeCounts;
}
