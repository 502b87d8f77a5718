//! The client against a [`mock`] of AWS.

mod mock;

use std::time::Duration;

use parking_lot::Mutex;
use pintle_base::clock;
use tempfile::NamedTempFile;

use self::mock::{Fault, State};
use super::failure::Refusal;
use super::*;

const CREDENTIALS: &str = "AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=secret\n";
const CONTENT: Bytes = Bytes::from_static(b"0123456789");

struct Fixture {
    state: Arc<Mutex<State>>,
    bucket: Bucket,
    credentials: NamedTempFile,
}

impl Fixture {
    async fn new() -> Self {
        Self::at("s3://bucket/prod").await
    }

    async fn at(url: &str) -> Self {
        let (state, endpoint) = mock::start().await;
        let credentials = NamedTempFile::new().expect("a file");
        std::fs::write(credentials.path(), CREDENTIALS).expect("write");
        let keys = Credentials::from_file(CREDENTIALS).expect("valid").following(credentials.path());
        let roots = rustls::RootCertStore::empty();
        let builder = pintle_wire::tls::external_client_builder();
        let tls = Arc::new(builder.with_root_certificates(roots).with_no_client_auth());
        let bucket = Bucket::new(url, Some(&endpoint), "us-east-1", keys, tls).expect("valid");
        Self { state, bucket, credentials }
    }

    fn inject<const N: usize>(&self, faults: [(&'static str, Fault); N]) {
        self.state.lock().faults.extend(faults);
    }

    fn count(&self, operation: &str) -> usize {
        self.state.lock().count(operation)
    }

    async fn put_error(&self) -> String {
        self.bucket.put("file", CONTENT).await.expect_err("refused").to_string()
    }
}

/// A file of two parts, and its content.
fn large_file() -> (NamedTempFile, Vec<u8>) {
    let mut block = vec![0; 4099];
    pintle_base::rng::fill(&mut block);
    let content = block.repeat(2100);
    let file = NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), &content).expect("write");
    (file, content)
}

#[tokio::test]
async fn confirmed_checksum_saves_the_read_and_damaged_upload_is_repeated() {
    let s3 = Fixture::new().await;
    s3.inject([("put", Fault::DamageRequest)]);
    s3.bucket.put("file", CONTENT).await.expect("stored");
    assert_eq!(s3.state.lock().log, ["put", "put"]);
    assert_eq!(s3.state.lock().objects["prod/file"], CONTENT);
}

#[tokio::test]
async fn upload_to_a_server_without_checksums_is_read_back() {
    let s3 = Fixture::new().await;
    s3.state.lock().is_careless = true;
    s3.bucket.put("file", CONTENT).await.expect("stored");

    s3.inject([("put", Fault::DamageRequest)]);
    assert!(s3.put_error().await.contains("other bytes than were uploaded"));
    assert!(s3.state.lock().objects.is_empty());
}

#[tokio::test]
async fn multipart_upload_survives_faults_in_each_step() {
    let s3 = Fixture::new().await;
    let (file, content) = large_file();
    s3.inject([
        ("create", Fault::Error(503, "SlowDown")),
        ("part", Fault::DamageRequest),
        ("part", Fault::None),
        ("part", Fault::LoseResponse),
        ("complete", Fault::Error(200, "InternalError")),
        ("complete", Fault::LoseResponse),
        ("get", Fault::Cut),
    ]);
    s3.bucket.upload_verified("file", file.path()).await.expect("stored");
    let state = s3.state.lock();
    assert!(state.objects["prod/file"] == content && state.uploads.is_empty() && state.faults.is_empty());
}

#[tokio::test]
async fn failed_or_dropped_multipart_upload_is_aborted() {
    let s3 = Fixture::new().await;
    let (file, _) = large_file();
    for fault in [Fault::Error(200, "InvalidPart"), Fault::Body("  ".to_owned())] {
        s3.inject([("complete", fault)]);
        s3.bucket.upload_verified("file", file.path()).await.expect_err("not completed");
        assert!(s3.state.lock().uploads.is_empty());
    }

    let until = async |holds: fn(&State) -> bool| {
        let wait = async {
            while !holds(&s3.state.lock()) {
                clock::sleep(Duration::from_millis(10)).await;
            }
        };
        clock::timeout(Duration::from_secs(120), wait).await.expect("in time");
    };
    s3.inject([("part", Fault::Stall)]);
    tokio::select! {
        _ = s3.bucket.upload_verified("file", file.path()) => panic!("the upload has stalled"),
        () = until(|state| state.faults.is_empty()) => (),
    }
    until(|state| state.uploads.is_empty()).await;
}

#[tokio::test]
async fn upload_that_somebody_aborted_is_no_success() {
    let s3 = Fixture::new().await;
    s3.inject([("complete", Fault::Error(404, "NoSuchUpload"))]);
    let error = s3.bucket.upload_verified("file", large_file().0.path()).await.expect_err("absent");
    assert!(error.kind() != ErrorKind::NotFound && error.to_string().contains("read the upload back"), "{error}");
}

#[tokio::test]
async fn listing_follows_pages_and_decodes_keys() {
    let s3 = Fixture::at("s3://bucket/a b+c/ü%").await;
    let names: Vec<String> = (0..8).map(|number| format!("changes/{number} +&<")).collect();
    for name in names.iter().map(String::as_str).chain(["other", "changes/deeper/file"]) {
        s3.bucket.put(name, CONTENT).await.expect("stored");
    }
    let empty = mock::listing("<IsTruncated>true</IsTruncated><NextContinuationToken>+/0</NextContinuationToken>");
    s3.inject([("list", Fault::Body(empty)), ("list", Fault::None), ("list", Fault::Error(500, "InternalError"))]);

    let listed = s3.bucket.list("changes/").await.expect("listed");
    assert_eq!(listed.into_iter().map(|entry| entry.name).collect::<Vec<_>>(), names);
    assert!(s3.state.lock().connections < 10, "connections are reused");
}

#[tokio::test]
async fn listing_ignores_dates_and_padding() {
    let dates = ["2009-10-28T22:32:00", "Tue, 13 Mar 2018 17:25:04 GMT", "9999-12-31T23:59:59.000Z", " ", ""];
    let mut objects = String::new();
    for (index, date) in dates.iter().enumerate() {
        objects += &format!("<Contents><Key>{index}</Key><LastModified>{date}</LastModified><Size>7</Size></Contents>");
    }
    let s3 = Fixture::at("s3://bucket").await;
    s3.inject([("list", Fault::Body(mock::listing(&objects) + "\n\0"))]);

    let listed = s3.bucket.list("").await.expect("listed");
    assert_eq!(listed.iter().map(|entry| entry.name.as_str()).collect::<Vec<_>>(), ["0", "1", "2", "3", "4"]);
    assert!(listed.iter().all(|entry| entry.size == 7));
}

#[tokio::test]
async fn incomplete_listing_is_an_error() {
    let unclosed_date = "<Contents><LastModified></Contents><Contents><LastModified></LastModified></Contents>";
    let repeated = "<IsTruncated>true</IsTruncated><NextContinuationToken>same</NextContinuationToken>";
    for (page, want) in [
        (mock::listing(repeated), "repeats a page"),
        (mock::listing("<IsTruncated>true</IsTruncated>"), "without a continuation token"),
        (mock::listing("<Contents><Key>prod%2Ffile</Key></Contents>"), "outside the requested prefix"),
        (mock::listing(unclosed_date), "no listing"),
        ("<html>Log in</html>".to_owned(), "no listing"),
        (String::new(), "no listing"),
    ] {
        let s3 = Fixture::new().await;
        s3.inject([("list", Fault::Body(page.clone())), ("list", Fault::Body(page))]);
        let error = s3.bucket.list("").await.expect_err(want).to_string();
        assert!(error.contains(want), "{error}");
    }
}

#[tokio::test]
async fn throttling_is_retried_with_backoff_and_then_reported() {
    let s3 = Fixture::new().await;
    s3.state.lock().faults.extend(vec![("put", Fault::Error(503, "SlowDown")); 5]);
    let began = clock::now();
    assert!(s3.put_error().await.contains("limits the request rate"));
    assert!(began.elapsed() >= Duration::from_secs(3));
    assert_eq!(s3.count("put"), 5);
}

#[tokio::test]
async fn refusal_is_not_retried_and_names_the_next_step_but_no_signature() {
    let s3 = Fixture::new().await;
    s3.inject([("put", Fault::Error(403, "AccessDenied")), ("put", Fault::Echo)]);
    assert_eq!(
        s3.put_error().await,
        "HTTP 403: AccessDenied: Injected; allow s3:PutObject for these credentials on the bucket"
    );
    assert_eq!(s3.put_error().await, "HTTP 400: InvalidURI; check the bucket's URL, endpoint and region");
    assert_eq!(s3.count("put"), 2);
}

#[tokio::test]
async fn only_a_missing_file_is_not_found() {
    let s3 = Fixture::new().await;
    assert_eq!(s3.bucket.read("file").await.expect_err("absent").kind(), ErrorKind::NotFound);
    s3.inject([("delete", Fault::Error(404, "NoSuchKey"))]);
    s3.bucket.delete("file").await.expect("it is gone");

    let error = Fixture::at("s3://misspelt").await.bucket.read("file").await.expect_err("no bucket");
    assert!(error.kind() != ErrorKind::NotFound && error.to_string().contains("create the bucket"), "{error}");
}

#[tokio::test]
async fn broken_download_continues_with_or_without_ranges() {
    for ignores_ranges in [false, true] {
        let s3 = Fixture::new().await;
        s3.state.lock().ignores_ranges = ignores_ranges;
        s3.bucket.put("file", CONTENT).await.expect("stored");
        s3.inject([("get", Fault::Cut), ("get", Fault::Cut)]);
        assert_eq!(s3.bucket.read("file").await.expect("read"), CONTENT);
    }
}

#[tokio::test]
async fn stalled_request_is_repeated() {
    let mut s3 = Fixture::new().await;
    s3.bucket.client.transport.idle_timeout = Duration::from_secs(5);
    s3.inject([("put", Fault::Stall)]);
    s3.bucket.put("file", CONTENT).await.expect("stored");
    assert!(s3.count("put") >= 2);
}

#[tokio::test]
async fn clock_skew_in_either_direction_is_corrected_once() {
    let s3 = Fixture::new().await;
    for offset in [7200, -7200, 0] {
        s3.state.lock().clock_offset = offset;
        s3.state.lock().log.clear();
        s3.bucket.put("file", CONTENT).await.expect("stored");
        s3.bucket.put("file", CONTENT).await.expect("stored");
        assert_eq!(s3.count("put"), 3, "{offset}");
    }
}

#[tokio::test]
async fn redirect_to_another_region_is_followed_once() {
    let s3 = Fixture::new().await;
    s3.state.lock().region = "eu-west-1";
    s3.bucket.put("file", CONTENT).await.expect("stored");
    s3.bucket.clone().put("file", CONTENT).await.expect("stored");
    assert_eq!(s3.count("put"), 3);
}

#[test]
fn region_selects_the_host_at_aws_and_must_be_a_name() {
    let url = |name, region| client::locate(name, None, region).expect("valid").base_url().to_string();
    assert_eq!(url("b", "eu-west-1"), "https://b.s3.eu-west-1.amazonaws.com/");
    assert_eq!(url("a.b", "cn-north-1"), "https://s3.cn-north-1.amazonaws.com.cn/a.b/");

    let headers = http::HeaderMap::new();
    let refusal = |document| Refusal { status: http::StatusCode::BAD_REQUEST, headers: &headers, document };
    assert_eq!(refusal("<Region>eu-west-1</Region>").region(), Some("eu-west-1"));
    assert_eq!(refusal("<Region>other.example/</Region>").region(), None);
}

#[tokio::test]
async fn rotated_credentials_take_effect_without_a_restart() {
    let s3 = Fixture::new().await;
    let rewrite = |text: &str| std::fs::write(s3.credentials.path(), text).expect("write");
    rewrite("");
    s3.bucket.put("file", CONTENT).await.expect("the last keys stay in use during a rewrite");

    s3.state.lock().token = Some("new/token+");
    assert!(s3.put_error().await.contains("lacks AWS_ACCESS_KEY_ID"));
    rewrite(&format!("{CREDENTIALS}AWS_SESSION_TOKEN=old-token"));
    let error = s3.put_error().await;
    assert!(error.contains("ExpiredToken") && error.contains("no restart") && !error.contains("old-token"), "{error}");

    s3.state.lock().secret = "rotated";
    rewrite("AWS_ACCESS_KEY_ID=id\nAWS_SECRET_ACCESS_KEY=rotated\nAWS_SESSION_TOKEN=new/token+");
    s3.bucket.put("file", CONTENT).await.expect("stored");
}

#[tokio::test]
async fn failed_read_back_is_repeated_without_another_upload() {
    let s3 = Fixture::new().await;
    let file = NamedTempFile::new().expect("a file");
    std::fs::write(file.path(), CONTENT).expect("write");
    s3.inject([("get", Fault::Error(403, "AccessDenied"))]);

    s3.bucket.upload_verified("file", file.path()).await.expect_err("not verified");
    s3.bucket.upload_verified("file", file.path()).await.expect("verified");
    assert_eq!(s3.count("put"), 1);
}
