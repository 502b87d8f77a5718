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

#[cfg(test)]
mod tests {
    use rusty_s3::actions::ListObjectsV2;

    use super::*;

    #[test]
    fn truncated_listing_stays_invalid() {
        let object = "<Contents><Key>a</Key><LastModified>today</LastModified><Size>7</Size></Contents>";
        let root = r#"<ListBucketResult xmlns="http://s3.amazonaws.com/doc/2006-03-01/">"#;
        let document = format!("{root}{object}{object}</ListBucketResult>");
        assert_eq!(ListObjectsV2::parse_response(&normalize(&document)).expect("complete").contents.len(), 2);

        for length in 0..document.len() {
            let truncated = &document[..length];
            assert!(ListObjectsV2::parse_response(&normalize(truncated)).is_err(), "{truncated}");
        }
    }
}
