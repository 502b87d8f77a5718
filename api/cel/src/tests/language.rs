use super::check;
use crate::{Environment, Variables};

#[track_caller]
fn lines(lines: &str) {
    check(&Environment::new().with_bindings(), &Variables::new(), lines);
}

#[test]
fn literals() {
    lines(
        r#"
        0x1F => 31
        -0x1 => -1
        42u => 42
        -9223372036854775808 => -9223372036854775808
        1e3 => 1000
        1e7 => 1e+07
        .5 => 0.5
        'a\'b' => a'b
        "\u00e9\x41\101\n" == 'éAA\n' => true
        r'\n' == '\\n' => true
        '''a"b''' => a"b
        b'\xff\377' == b"\xff\xff" => true
        b'ä' == b'\xc3\xa4' => true
        null => null
        [1, 2,] => [1, 2]
        {'a': [1], 'b': [2]} => {a: [1], b: [2]}
        1 // comment => 1
        "#,
    );
}

#[test]
fn arithmetic() {
    lines(
        "
        1 + 2 * 3 - 4 / 2 % 3 => 5
        -7 / 2 => -3
        -7 % 3 => -1
        9223372036854775807 + 1 => !integer overflow
        -9223372036854775808 / -1 => !integer overflow
        1u - 2u => !unsigned integer overflow
        1 / 0 => !division by zero
        1 % 0 => !modulus by zero
        1.0 / 0.0 => +Inf
        -(5) => -5
        --5 => 5
        !!true => true
        'a' + 'b' => ab
        [1] + [2] => [1, 2]
        1 + 2u => !found no matching overload for '_+_' applied to '(int, uint)'
        dyn(1) + dyn(2u) => !no such overload
        ",
    );
}

#[test]
fn comparisons() {
    lines(
        "
        1 < 2 => true
        1 < 1.5 => true
        1u <= -1 => false
        dyn(1) == 1.0 => true
        dyn(1) == 'a' => false
        dyn(1u) == 1 => true
        'a' < 'b' => true
        true > false => true
        b'a' < b'b' => true
        [1, 2] == [1, 2] => true
        {'a': 1} == {'a': 1} => true
        {'a': dyn(1)} == {'a': dyn(1.0)} => true
        double('NaN') == double('NaN') => false
        double('NaN') < 1.0 => !NaN values cannot be ordered
        type(1) == int => true
        type(type(1)) == type => true
        type([]) == list => true
        type(timestamp(0)) == google.protobuf.Timestamp => true
        null == null => true
        dyn(null) == 1 => false
        2 in [1, 2] => true
        dyn(2.0) in [1, 2] => true
        'a' in {'a': 1} => true
        [1] in [[1], [2]] => true
        ",
    );
}

#[test]
fn logic_passes_over_errors() {
    lines(
        "
        true || 1 / 0 > 0 => true
        1 / 0 > 0 || true => true
        1 / 0 > 0 && false => false
        1 / 0 > 0 || false => !division by zero
        false ? 1 / 0 : 2 => 2
        1 / 0 > 0 ? 1 : 2 => !division by zero
        [1, 0, 2].exists(x, 4 / x == 2) => true
        [1, 0, 2].all(x, 4 / x == 2) => false
        [2, 0].all(x, 4 / x == 2) => !division by zero
        ",
    );
}

#[test]
fn selection() {
    lines(
        "
        {'a': {'b': 1}}.a.b => 1
        {'a': 1}['a'] => 1
        {1: 2}[1] => 2
        {1: 2}[dyn(1u)] => 2
        {'a': 1}.b => !no such key: b
        [1, 2][1] => 2
        [1, 2][dyn(1.0)] => 2
        [1][1] => !index out of bounds: 1
        [1][-1] => !index out of bounds: -1
        has({'a': 1}.a) => true
        has({'a': 1}.b) => false
        has({'a': 1}.b.c) => !type 'int' does not support field selection
        (true ? {'a': 1} : {'a': 2}).a => 1
        ",
    );
}

#[test]
fn macros() {
    lines(
        "
        [1, 2, 3].filter(x, x > 1) => [2, 3]
        [1, 2, 3].map(x, x * 2) => [2, 4, 6]
        [1, 2, 3].map(x, x > 1, x * 2) => [4, 6]
        [1, 2, 2].exists_one(x, x == 1) => true
        [1, 2, 2].existsOne(i, x, x == 2) => false
        {'a': 1, 'b': 2}.all(k, k < 'c') => true
        {'a': 1, 'b': 2}.map(k, k + '!') => [a!, b!]
        [[1, 2], [3]].map(l, l.map(x, x + 1)) => [[2, 3], [4]]
        [1, 2].all(i, v, v == i + 1) => true
        {'a': 1}.exists(k, v, k == 'a' && v == 1) => true
        [3, 4].transformList(i, v, i * v) => [0, 4]
        [3, 4].transformList(i, v, i > 0, i * v) => [4]
        [3, 4].transformMap(i, v, v + 1) => {0: 4, 1: 5}
        {'a': 'b'}.transformMapEntry(k, v, {v: k}) => {b: a}
        {'a': 'x', 'b': 'x'}.transformMapEntry(k, v, {v: k}) => !insert failed: key x already exists
        cel.bind(x, 2, x * x) => 4
        cel.bind(x, [1, 2].map(y, y + 1), [0].map(z, x[z])) => [2]
        cel.bind(x, 1 / 0, true) => true
        [3, 1, 2].sortBy(x, -x) => [3, 2, 1]
        [].all(x, x > 0) => true
        ",
    );
}

#[test]
fn optional_values() {
    lines(
        "
        {'a': 1}.?a => optional(1)
        {'a': 1}.?b => optional.none()
        {'a': {'b': 1}}.?a.b => optional(1)
        {'a': {'b': 1}}.?x.b.orValue(5) => 5
        [1][?0].orValue(7) => 1
        [1][?3].or(optional.of(8)).value() => 8
        optional.none().value() => !optional.none() dereference
        optional.of(1).hasValue() => true
        optional.ofNonZeroValue('').hasValue() => false
        {'a': 1}.?a.optMap(x, x + 1) => optional(2)
        {'a': {'b': 1}}.?a.optFlatMap(x, x.?b) => optional(1)
        [1, ?optional.none(), ?optional.of(2)] => [1, 2]
        {?'a': optional.none(), 'b': 1} => {b: 1}
        [optional.of(1), optional.none()].unwrapOpt() => [1]
        [1, 2].first().value() + [1, 2].last().value() => 3
        has({'a': {'b': 1}}.?a.b) => true
        ",
    );
}

#[test]
fn conversions() {
    lines(
        "
        int('-5') => -5
        int(2.9) => 2
        int(1e30) => !integer overflow
        uint(-1) => !unsigned integer overflow
        string(1.5) => 1.5
        string(12345678.0) => 1.2345678e+07
        string(b'abc') => abc
        string(true) => true
        double('1.25') => 1.25
        bool('true') => true
        bytes('abc') == b'abc' => true
        int('a') => !program instantiation failed: type conversion error from 'string' to 'int'
        int(dyn([1])) => !no such overload: int(list)
        string(duration('1h30m')) => 5400s
        string(timestamp('2023-01-01T00:00:00.5Z')) => 2023-01-01T00:00:00.5Z
        string(timestamp('2023-01-01T02:00:00+01:00')) => 2023-01-01T02:00:00+01:00
        ",
    );
}

#[test]
fn times() {
    lines(
        "
        timestamp('2023-07-14T10:30:45.123Z').getFullYear() => 2023
        timestamp('2023-07-14T10:30:45.123Z').getMonth() => 6
        timestamp('2023-07-14T10:30:45.123Z').getDate() => 14
        timestamp('2023-07-14T10:30:45.123Z').getDayOfMonth() => 13
        timestamp('2023-07-14T10:30:45.123Z').getDayOfWeek() => 5
        timestamp('2023-07-14T10:30:45.123Z').getDayOfYear() => 194
        timestamp('2023-07-14T10:30:45.123Z').getHours('America/Los_Angeles') => 3
        timestamp('2023-07-14T10:30:45.123Z').getMinutes('+05:30') => 0
        timestamp('2023-07-14T10:30:45.123Z').getMilliseconds() => 123
        timestamp('2023-07-14T10:30:45Z').getHours('Nowhere') => !unknown time zone Nowhere
        duration('3723.4s').getMinutes() => 62
        duration('-1.5h').getSeconds() => -5400
        timestamp('2023-01-01T00:00:00Z') + duration('24h') => 2023-01-02T00:00:00Z
        timestamp('2023-01-02T00:00:00Z') - timestamp('2023-01-01T00:00:00Z') => 86400s
        timestamp('9999-12-31T23:59:59Z') + duration('1s') => !timestamp overflow
        timestamp('0001-01-01T00:00:00Z') - duration('1ns') => !timestamp overflow
        timestamp('9999-12-31T23:59:59Z').getDayOfYear() => 364
        duration('1h') < duration('61m') => true
        ",
    );
}
