use super::*;

fn saved_result() -> SavedResult {
    SavedResult {
        id: model::AttachmentId::new("net1", "cnitool-77383ca0a0715733ca6f", "eth0"),
        netns: "/run/netns/a".into(),
        config: br#"{"name":"net1"}"#.to_vec(),
        args: vec![("IP".into(), "10.0.0.9".into())],
        capabilities: serde_json::from_str(r#"{"mac":"a<b"}"#).unwrap(),
        result: serde_json::from_str(r#"{"ips":[{"address":"10.0.0.9/24"}],"dns":{},"cniVersion":"1.0.0"}"#).unwrap(),
    }
}

/// The bytes that libcni 1.1.2 writes for the same attachment.
const LIBCNI_FILE: &str = concat!(
    r#"{"kind":"cniCacheV1","containerId":"cnitool-77383ca0a0715733ca6f","config":"eyJuYW1lIjoibmV0MSJ9","#,
    r#""ifName":"eth0","networkName":"net1","netns":"/run/netns/a","cniArgs":[["IP","10.0.0.9"]],"#,
    r#""capabilityArgs":{"mac":"a\u003cb"},"#,
    r#""result":{"cniVersion":"1.0.0","dns":{},"ips":[{"address":"10.0.0.9/24"}]}}"#
);

#[test]
fn files_have_the_same_bytes_as_libcni_writes() {
    assert_eq!(String::from_utf8(saved_result().to_bytes().unwrap()).unwrap(), LIBCNI_FILE);
    assert_eq!(SavedResult::from_bytes(LIBCNI_FILE.as_bytes()).unwrap(), saved_result());
    assert_eq!(saved_result().addresses(), ["10.0.0.9/24"]);
}

#[test]
fn empty_fields_are_omitted() {
    let bare =
        SavedResult { netns: String::new(), args: vec![], capabilities: Object::new(), result: None, ..saved_result() };
    let text = String::from_utf8(bare.to_bytes().unwrap()).unwrap();
    assert!(text.ends_with(r#""ifName":"eth0","networkName":"net1"}"#), "{text}");
    assert_eq!(SavedResult::from_bytes(text.as_bytes()).unwrap(), bare);
}

#[test]
fn without_a_path_the_namespace_is_read_from_the_result() {
    let bare = LIBCNI_FILE.replace(r#""netns":"/run/netns/a","#, "");
    assert_eq!(SavedResult::from_bytes(bare.as_bytes()).unwrap().netns, "");
    let with_interfaces =
        bare.replace(r#""dns":{}"#, r#""interfaces":[{"name":"b"},{"name":"eth0","sandbox":"/x/y"}]"#);
    let saved = SavedResult::from_bytes(with_interfaces.as_bytes()).unwrap();
    assert_eq!(saved.netns, "/x/y");
}

#[test]
fn invalid_files_are_listed_separately() {
    let directory = tempfile::tempdir().unwrap();
    let cache = Cache::new(directory.path());
    assert!(cache.read().unwrap().saved_results.is_empty());
    cache.write(&saved_result()).unwrap();
    let corrupt = [("half", &LIBCNI_FILE[..99]), ("empty", ""), ("old", r#"{"cniVersion":"0.4.0"}"#), ("list", "[]")];
    for (name, text) in corrupt {
        fs::write(cache.default_result_directory().join(name), text).unwrap();
    }
    fs::create_dir(cache.default_result_directory().join("directory")).unwrap();
    let content = cache.read().unwrap();
    assert_eq!(content.saved_results, [saved_result()]);
    assert_eq!(content.invalid_files.len(), 5);
    assert_eq!(attached_to(&content.saved_results, "net1").count(), 1);
    assert_eq!(attached_to(&content.saved_results, "net").count(), 0);
}

#[test]
fn write_replaces_the_file_and_leaves_no_temporary_file() {
    let directory = tempfile::tempdir().unwrap();
    let cache = Cache::new(directory.path());
    cache.write(&saved_result()).unwrap();
    cache.write(&SavedResult { netns: "/run/netns/b".into(), ..saved_result() }).unwrap();
    let content = cache.read().unwrap();
    assert_eq!((content.saved_results.len(), content.saved_results[0].netns.as_str()), (1, "/run/netns/b"));
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
    cache.remove(&saved_result()).unwrap();
    cache.remove(&saved_result()).unwrap();
    assert!(cache.read().unwrap().saved_results.is_empty());
}

#[test]
fn attachments_of_multus_and_cri_dockerd_are_read_and_removed() {
    for name in ["multus", "cache"] {
        let directory = tempfile::tempdir().unwrap();
        let other = directory.path().join(name);
        Cache::new(&other).write(&saved_result()).unwrap();
        let cache = Cache::new(directory.path());
        assert_eq!(cache.read().unwrap().saved_results, [saved_result()], "{name}");
        cache.remove(&saved_result()).unwrap();
        assert!(Cache::new(&other).read().unwrap().saved_results.is_empty(), "{name}");
    }
}

#[test]
fn write_fails_when_the_directory_is_a_file() {
    let directory = tempfile::tempdir().unwrap();
    fs::write(directory.path().join("results"), "a file, not a directory").unwrap();
    let error = Cache::new(directory.path()).write(&saved_result()).unwrap_err();
    assert_eq!(error.code, Code::Io);
    assert!(error.msg.contains("results/net1-cnitool-77383ca0a0715733ca6f-eth0"), "{error}");
    assert_eq!(fs::read_dir(directory.path()).unwrap().count(), 1);
}
