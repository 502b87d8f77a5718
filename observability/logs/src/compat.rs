//! Names of earlier releases, kept so that code written against them compiles.

pub mod api {
    use crate::api::{Request, Response, respond};
    use crate::search::Source;

    #[deprecated(note = "renamed to `Response`")]
    pub type Answer = Response;

    #[deprecated(note = "renamed to `respond`")]
    pub fn answer(source: &dyn Source, request: &Request<'_>) -> Response {
        respond(source, request)
    }
}

pub mod search {
    #[deprecated(note = "renamed to `LineFilter`")]
    pub type Keep<'a> = crate::search::LineFilter<'a>;
}
