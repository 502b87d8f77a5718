use pintle_backup::name::{KeysName, Kind, Origin};

use super::*;

const RESTORED: i64 = 2_000_000_000;

fn at(second: i64) -> Timestamp {
    Timestamp::from_second(second).expect("a time")
}

/// `a1` is the server `a` in history 1, and `a` that server under an older release.
fn origin(server: &str) -> Origin {
    let mut origin = Origin::new(1, &server[..1]);
    origin.history = server[1..].parse().ok();
    origin
}

fn backup(server: &str, revision: i64, second: i64) -> FileName {
    let mut name = BackupName::new(at(second), Kind::Scheduled, origin(server));
    name.revision = name.origin.history.map(|_| revision);
    FileName::Backup(name)
}

fn segment(server: &str, first: i64, last: i64, seconds: (i64, i64)) -> FileName {
    let mut name = SegmentName::new(at(seconds.1), first, last, origin(server));
    if name.origin.history.is_some() && seconds.0 < seconds.1 {
        name.span = Some((at(seconds.0), at(seconds.1)));
    }
    FileName::Segment(name)
}

fn catalogue(files: &[FileName]) -> Catalogue {
    Catalogue::new(&files.iter().collect::<Vec<_>>(), &BTreeMap::new())
}

fn seconds(files: &[FileName]) -> Vec<(i64, i64)> {
    catalogue(files).intervals().iter().map(|it| (it.from.as_second(), it.to.as_second())).collect()
}

fn uncovered(before: Option<i64>, after: Option<i64>) -> Refusal {
    Refusal::Uncovered { before: before.map(at), after: after.map(at) }
}

#[test]
fn downtime_of_a_server_is_refused_unless_another_covers_it() {
    let mut files = vec![
        backup("c1", 10, 100),
        segment("c1", 11, 20, (100, 110)),
        segment("c1", 21, 30, (200, 200)),
        segment("c1", 31, 40, (200, 210)),
    ];
    assert_eq!(seconds(&files), [(100, 110), (200, 210)]);
    assert_eq!(catalogue(&files).plan(Moment::At(at(150)), None).err(), Some(uncovered(Some(110), Some(200))));
    assert_eq!(catalogue(&files).plan(Moment::At(at(50)), None).err(), Some(uncovered(None, Some(100))));

    files.push(segment("a1", 18, 30, (105, 205)));
    assert_eq!(seconds(&files), [(100, 210)]);
    let plan = catalogue(&files).plan(Moment::At(at(150)), None).expect("covered");
    assert_eq!((plan.base.revision, plan.revision, plan.witnesses.len()), (10, 17, 1));
}

#[test]
fn missing_segment_ends_the_interval_until_the_next_backup() {
    let mut files = vec![backup("a1", 10, 100), segment("a1", 11, 20, (100, 110)), segment("a1", 31, 40, (120, 130))];
    assert_eq!(seconds(&files), [(100, 110)]);
    let latest = catalogue(&files).plan(Moment::Latest, None).expect("a backup");
    assert_eq!((latest.revision, latest.time, latest.caveat), (20, at(110), Some(Caveat::LaterChangesLost)));

    files.push(backup("a1", 35, 125));
    assert_eq!(seconds(&files), [(100, 110), (125, 130)]);
    let latest = catalogue(&files).plan(Moment::Latest, None).expect("a backup");
    assert_eq!((latest.revision, latest.caveat), (40, None));
}

#[test]
fn moment_belongs_to_the_history_that_ran_then() {
    let files = [
        backup("a1", 10, 100),
        segment("a1", 11, 20, (100, 200)),
        backup("a2", RESTORED, 300),
        segment("a2", RESTORED + 1, RESTORED + 5, (300, 400)),
    ];
    let history = |moment| catalogue(&files).plan(moment, None).map(|plan| plan.history.0);
    assert_eq!(history(Moment::At(at(150))), Ok(1));
    assert_eq!(history(Moment::At(at(350))), Ok(2));
    assert_eq!(history(Moment::Latest), Ok(2));
    assert_eq!(history(Moment::At(at(250))), Err(uncovered(Some(200), Some(300))));
}

#[test]
fn latest_never_falls_back_to_a_history_that_a_restore_has_undone() {
    let parent = [backup("a1", 10, 100), segment("a1", 11, 20, (100, 200))];
    let keys = |second| FileName::Keys(KeysName::new(at(second), RESTORED, origin("a2")));
    let latest = |newer: FileName, wanted| {
        catalogue(&[&parent[..], &[newer]].concat()).plan(Moment::Latest, wanted).map(|plan| plan.revision)
    };

    let refusal = Refusal::NewestHistoryLost { newest: HistoryId(2), older: HistoryId(1) };
    assert_eq!(latest(keys(300), None), Err(refusal.clone()));
    assert_eq!(latest(segment("a2", RESTORED + 1, RESTORED + 5, (300, 400)), None), Err(refusal));
    assert_eq!(latest(keys(300), Some(HistoryId(1))), Ok(20));
    assert_eq!(latest(keys(150), None), Ok(20), "that restore was given up");
}

#[test]
fn histories_that_ran_together_need_a_choice() {
    for (production, copy) in [("a1", "t2"), ("a", "t")] {
        let files = [
            backup(production, 10, 100),
            segment(production, 11, 10, (100, 100)),
            segment(production, 11, 20, (100, 500)),
            backup(copy, RESTORED, 300),
            segment(copy, RESTORED + 1, RESTORED, (300, 300)),
            segment(copy, RESTORED + 1, RESTORED + 5, (300, 400)),
        ];
        let catalogue = catalogue(&files);
        let Err(Refusal::Ambiguous(histories)) = catalogue.plan(Moment::Latest, None) else { panic!("{production}") };
        assert!(matches!(catalogue.plan(Moment::At(at(350)), None), Err(Refusal::Ambiguous(_))));
        assert_eq!(catalogue.plan(Moment::At(at(450)), None).expect("only one ran").history, histories[0]);
        assert_eq!(catalogue.plan(Moment::Latest, Some(histories[0])).expect("chosen").revision, 20);
        assert_eq!(catalogue.rivals(histories[0]), [histories[1]]);
    }
}

#[test]
fn files_of_an_older_release_join_the_history_and_are_estimates() {
    let files = [
        backup("a", 0, 100),
        segment("a", 11, 10, (100, 100)),
        segment("a", 11, 30, (100, 250)),
        backup("b1", 25, 200),
        segment("b1", 26, 40, (200, 300)),
    ];
    let plan = |second| catalogue(&files).plan(Moment::At(at(second)), None).expect("covered");
    assert_eq!((plan(150).history.0, plan(150).base.revision, plan(150).caveat), (1, 10, Some(Caveat::Estimated)));
    assert_eq!((plan(220).base.revision, plan(220).caveat), (25, None));
    assert_eq!(catalogue(&files).plan(Moment::Latest, None).expect("one history").revision, 40);
}

#[test]
fn backup_before_an_upgrade_is_no_moment_of_its_own() {
    let mut upgrade = BackupName::new(at(900), Kind::Upgrade, origin("c"));
    upgrade.revision = Some(12);
    let files = [backup("a1", 50, 500), FileName::Backup(upgrade)];
    assert_eq!(seconds(&files), [(500, 500)]);
    assert_eq!(catalogue(&files).plan(Moment::Latest, None).expect("a backup").revision, 50);
    assert_eq!(catalogue(&files).plan(Moment::At(at(500)), None).expect("its own time").revision, 50);
    assert_eq!(catalogue(&files).plan(Moment::At(at(900)), None).err(), Some(uncovered(Some(500), None)));
}

#[test]
fn time_that_the_clock_repeated_means_the_later_one() {
    let files = [
        backup("a1", 10, 100),
        segment("a1", 11, 20, (100, 200)),
        segment("a1", 21, 30, (200, 300)),
        segment("a1", 31, 40, (140, 160)),
    ];
    let plan = catalogue(&files).plan(Moment::At(at(150)), None).expect("covered");
    assert_eq!((plan.revision, plan.caveat), (30, Some(Caveat::RepeatedTime)));
}
