//! Prepares a listing for the library's parser, which is stricter than some S3 servers.

const DATE_START: &str = "<LastModified>";
const DATE_END: &str = "</LastModified>";

/// Removes the dates, and anything after the last tag. Backups do not use the dates, and a single one that is not in
/// RFC 3339 would fail the whole listing. A key cannot contain these tags, because its `<` is escaped.
pub(super) fn normalize(document: &str) -> String {
    let mut rest = document.trim_end_matches(|character| character != '>');
    let mut kept = String::with_capacity(rest.len());
    while let Some((before, date_onwards)) = rest.split_once(DATE_START)
        && let Some((date, after)) = date_onwards.split_once(DATE_END)
        // Otherwise the end tag belongs to a later object, and the objects in between would be lost.
        && !date.contains('<')
    {
        kept.push_str(before);
        rest = after;
    }
    kept + rest
}
