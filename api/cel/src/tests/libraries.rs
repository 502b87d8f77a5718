use super::check;
use crate::{Access, AccessCheck, Authorizer, Decision, Environment, Schema, Special, Type, Value, Variables};

#[track_caller]
fn lines(lines: &str) {
    check(&Environment::new().with_patches(), &Variables::new(), lines);
}

#[test]
fn strings() {
    lines(
        r#"
        'tacocat'.charAt(3) => o
        'tacocat'.charAt(8) => !index out of range: 8
        'tacocat'.indexOf('ac') => 1
        'tacocat'.indexOf('a', 3) => 5
        'tacocat'.lastIndexOf('a') => 5
        'tacocat'.lastIndexOf('at', 4) => -1
        'ta©o©αT'.indexOf('©', 3) => 4
        'ta©o©αT'.lastIndexOf('©', 3) => 2
        'ABc'.lowerAscii() => abc
        'TacoCät'.upperAscii() => TACOCäT
        'hello hello'.replace('he', 'we') => wello wello
        'hello hello'.replace('he', 'we', 1) => wello hello
        'ab'.replace('', '_') => _a_b_
        'a b c'.split(' ') => [a, b, c]
        'a b c'.split(' ', 2) => [a, b c]
        'abc'.split('') => [a, b, c]
        'a'.split(' ', 0) => []
        'tacocat'.substring(4) => cat
        'tacocat'.substring(0, 4) => taco
        'tacocat'.substring(4, 3) => !invalid substring range. start: 4, end: 3
        ' a b '.trim() => a b
        ['a', 'b'].join('-') => a-b
        strings.quote('a"b\n') => "a\"b\n"
        'abc'.contains('b') && 'abc'.startsWith('a') && 'abc'.endsWith('c') => true
        'a1b'.matches('^[a-z]\\d') => true
        matches('a', '(') => !error parsing regexp: 
        'a'.matches('(') => !invalid matches argument
        'abc 123'.find('[0-9]+') => 123
        '1 2 3'.findAll('[0-9]', 2) => [1, 2]
        size('ä€') => 2
        "#,
    );
}

#[test]
fn formats() {
    lines(
        r#"
        '%s is %d'.format(['a', dyn(5)]) => a is 5
        '%s is %d'.format(['a', 5]) => a is 5
        '%.2f %e'.format([1234.567, 1052.0]) => 1,234.57 1.052000×10⁰³
        '%x %X %o %b'.format([30, 30, 11, 5]) => 1e 1E 13 101
        '%s'.format([[1.5, 2.0]]) => [1.500000, 2.000000]
        '%s'.format([{'b': b'x', 'a': b'y'}]) => {"a":b"y", "b":b"x"}
        '%%'.format([]) => %
        '%d'.format(['a']) => !error during formatting: decimal clause can only be used on integers, was given string
        '%a'.format([1]) => !could not parse formatting clause: unrecognized formatting clause "a"
        '%d'.format([1, 2]) => !too many arguments supplied to string.format (expected 1, got 2)
        format.dns1123Label().validate('my-name') => optional.none()
        format.dns1123Label().validate('-').hasValue() => true
        format.dns1123LabelPrefix().validate('a-') => optional.none()
        format.named('uuid').value().validate('123e4567-e89b-12d3-a456-426614174000') => optional.none()
        format.named('x') => optional.none()
        format.byte().validate('a') => optional([invalid base64])
        format.date().validate('2021-02-30') => optional([invalid date])
        format.datetime().validate('2021-01-01T00:00:00Z') => optional.none()
        format.uri().validate('a') => optional([parse "a": invalid URI for request])
        "#,
    );
}

#[test]
fn lists_and_sets() {
    lines(
        "
        [1, 2, 3].isSorted() => true
        ['b', 'a'].isSorted() => false
        [1, 3].sum() => 4
        [1.5, 2.0].sum() => 3.5
        [duration('1m'), duration('1s')].sum() => 61s
        [1, 3, 2].max() - [1, 3].min() => 2
        [].max() => !max called on empty list
        [1, 2, 2].indexOf(2) => 1
        [1, 2, 2].lastIndexOf(2) => 2
        [1, 2, 3].slice(1, 3) => [2, 3]
        [1].slice(0, 2) => !cannot slice(0, 2), list is length 1
        [[1], [2, 3]].flatten() => [1, 2, 3]
        [3, 1, 2].sort() => [1, 2, 3]
        [1, 2, 1].distinct() => [1, 2]
        [1, 2].reverse() => [2, 1]
        lists.range(3) => [0, 1, 2]
        sets.contains([1, 2], [2]) => true
        sets.equivalent([1, 2, 2], [2, 1]) => true
        sets.intersects([1], [2]) => false
        ",
    );
}

#[test]
fn urls_and_networks() {
    lines(
        "
        url('https://user@example.com:8080/a%20b?x=1&x=2#f').getHost() => example.com:8080
        url('https://example.com:8080/').getHostname() => example.com
        url('https://[::1]:8080/').getPort() => 8080
        url('https://[::1]/').getHostname() => ::1
        url('https://example.com/a b').getEscapedPath() => /a%20b
        url('https://example.com/?x=1&y=2&x=3').getQuery() => {x: [1, 3], y: [2]}
        url('/a').getScheme().size() => 0
        url('HTTPS://a').getScheme() => https
        url('HTTP://a') == url('http://a') => true
        url('http://[a]') => !invalid host: ParseAddr
        isURL('a.b') => false
        url('a.b') => !URL parse error during conversion from string: parse \"a.b\": invalid URI for request
        ip('192.168.0.1').family() => 4
        ip('::ffff:1.2.3.4') => !IPv4-mapped IPv6 address \"::ffff:1.2.3.4\" is not allowed
        isIP('fe80::1%en0') => false
        ip.isCanonical('2001:DB8::1') => false
        ip('127.0.0.1').isLoopback() => true
        ip('8.8.8.8').isGlobalUnicast() => true
        string(ip('::1')) => ::1
        cidr('192.168.1.5/24').containsIP('192.168.1.9') => true
        cidr('192.168.0.0/16').containsCIDR(cidr('192.168.10.0/24')) => true
        cidr('192.168.1.5/24').masked() => 192.168.1.0/24
        cidr('::1/128').prefixLength() => 128
        cidr('0.0.0.0/0').containsIP(ip('1.2.3.4')) => true
        isCIDR('1.2.3.4') => false
        type(ip('::1')) == net.IP => true
        ",
    );
}

#[test]
fn quantities_and_versions() {
    lines(
        "
        quantity('1.5Gi').isGreaterThan(quantity('1G')) => true
        quantity('50M').compareTo(quantity('50M')) => 0
        quantity('50k').add(quantity('20k')) == quantity('70k') => true
        quantity('50k').sub(20000).asInteger() => 30000
        quantity('1500m').isInteger() => false
        quantity('1500m').asApproximateFloat() => 1.5
        quantity('2Ki').asApproximateFloat() => 2048
        sign(quantity('-1')) => -1
        isQuantity('1x') => false
        quantity('x') => !quantities must match
        semver('1.2.3').isLessThan(semver('1.10.0')) => true
        semver('1.0.0-rc.1').compareTo(semver('1.0.0')) => -1
        semver('v01.2', true).minor() => 2
        isSemver('1.2') => false
        semver('01.2.3') => !Major number must not contain leading zeroes \"01\"
        ",
    );
}

#[test]
fn patches() {
    lines(
        "
        jsonpatch.escapeKey('k8s.io/my~label') => k8s.io~1my~0label
        Object{spec: Object.spec{replicas: 3}}.spec.replicas => 3
        JSONPatch{op: 'add', path: '/a', value: 1}.path => /a
        JSONPatch{op: 1} => !expected type of field 'op' is 'string' but provided type is 'int'
        JSONPatch{x: 1} => !undefined field 'x'
        ",
    );
    let environment = Environment::new().with_patches();
    let program = environment.compile("[JSONPatch{op: 'add', path: '/a', value: {'b': [1]}}]").expect("compiles");
    let value = program.evaluate(&Variables::new(), &mut crate::Budget::new(1000)).expect("evaluates");
    let want = super::json(r#"[{"op": "add", "path": "/a", "value": {"b": [1]}}]"#);
    assert_eq!(value.to_json(), Ok(want));
}

struct OnlyPods;

impl Authorizer for OnlyPods {
    fn authorize(&self, attributes: &AccessCheck) -> Decision {
        let allowed = attributes.resource == "pods" && attributes.verb == "list";
        Decision { allowed, reason: format!("{:?}", attributes.service_account), error: None }
    }
}

#[test]
fn authorizers() {
    let environment = Environment::new()
        .variable("authorizer", Schema::of(Type::authorizer()))
        .variable("authorizer.requestResource", Schema::of(Type::resource_check()));
    let attributes = AccessCheck { resource: "pods".to_owned(), ..AccessCheck::default() };
    let variables = Variables::new()
        .value("authorizer", Value::from(Special::Access(Access::new(&OnlyPods))))
        .value("authorizer.requestResource", Value::from(Special::Access(Access::resource(&OnlyPods, attributes))));
    check(
        &environment,
        &variables,
        r#"
        authorizer.group('').resource('pods').namespace('a').check('list').allowed() => true
        authorizer.requestResource.check('list').allowed() => true
        authorizer.requestResource.check('get').allowed() => false
        authorizer.serviceAccount('a', 'b').path('/x').check('get').reason() => Some(("a", "b"))
        authorizer.path('') => !path must not be empty
        "#,
    );
}
