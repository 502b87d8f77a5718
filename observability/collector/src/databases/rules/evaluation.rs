//! Evaluates one rule, and stores its series.

use std::collections::HashMap;
use std::io;
use std::ops::{ControlFlow, RangeInclusive};
use std::time::{Duration, Instant};

use parking_lot::Mutex;
use pintle_base::priority::CoreTime;
use pintle_metrics::promql::{Engine, Error, Value};
use pintle_metrics::series::{self, Matcher, Millis, NAME, Sample, Source};
use pintle_metrics::tsdb::Tsdb;

use super::file::{Group, Rule};
use super::{State, template};
use crate::databases::aliases::Aliased;
use crate::databases::budget::{Account, Budgets, fingerprint};
use crate::databases::visible::VisibleSeries;
use crate::limits;
use crate::names::{BUILT_IN_JOBS, Labels, SERVER_JOB};
use crate::protocol::{ActiveAlert, RuleReport, Scope};

const ALERTS: &str = "ALERTS";
/// Its value is the start of an alert in Unix seconds, so that `for` does not begin again after a restart.
const FOR_STATE: &str = "ALERTS_FOR_STATE";

type Vector = Vec<(Labels, f64)>;

/// One evaluation of a scope's rules, with what is left of its limits.
pub(super) struct Evaluation<'a> {
    pub tsdb: &'a Tsdb,
    pub budgets: &'a Mutex<Budgets>,
    pub scope: &'a Scope,
    pub is_cancelled: &'a dyn Fn() -> bool,
    /// In [`cpu_time`].
    pub deadline: Duration,
    pub alert_bytes: usize,
}

impl Evaluation<'_> {
    /// Evaluates the rule if it is due. After an error, its alerts stay as they were.
    pub fn run(&mut self, key: &str, group: &Group, rule: &Rule, state: &mut State) -> RuleReport {
        let (at, began) = (self.scope.at, Instant::now());
        self.forget_earlier_namespaces(state);

        let is_waiting = at < state.paused_until || (0..group.interval.0).contains(&(at - state.report.at));
        if !is_waiting || state.report.query != rule.expr.0 {
            let error = self.evaluate(key, group, rule, state).err();
            state.report = RuleReport {
                name: rule.name().to_owned(),
                query: rule.expr.0.clone(),
                is_alert: rule.alert.is_some(),
                hold: rule.hold.0,
                labels: rule.labels_in(group),
                annotations: rule.annotations.iter().map(|(name, text)| (name.clone(), text.0.clone())).collect(),
                at,
                seconds: began.elapsed().as_secs_f64(),
                error,
                warning: unsupported_template(group, rule),
                alerts: Vec::new(),
            };
        }
        let mut report = state.report.clone();
        for alert in state.active.alerts() {
            let texts = alert.labels.iter().chain(&alert.annotations);
            let bytes = texts.map(|(name, value)| name.len() + value.len() + limits::LABEL_OVERHEAD).sum();
            let Some(left) = self.alert_bytes.checked_sub(bytes) else {
                report.warning =
                    Some("the alerts of this namespace are too many or too large; some are omitted".into());
                break;
            };
            self.alert_bytes = left;
            report.alerts.push(alert.clone());
        }
        report
    }

    fn forget_earlier_namespaces(&self, state: &mut State) {
        let scope = self.scope;
        if !scope.sees_all && state.report.at < scope.start_of(&scope.name) {
            *state = State::default();
        }
        state
            .active
            .retain(|alert| alert.labels.get("namespace").is_none_or(|name| alert.since >= scope.start_of(name)));
    }

    fn evaluate(&self, key: &str, group: &Group, rule: &Rule, state: &mut State) -> Result<(), String> {
        let at = self.scope.at;
        let found = self.query(&rule.expr.0, at - group.query_offset.0, state)?;
        if group.limit > 0 && found.len() > group.limit {
            return Err(format!("it returns {} series, and the group's limit is {}", found.len(), group.limit));
        }
        let labels = rule.labels_in(group);
        if rule.record.is_some() {
            let recorded = found.into_iter().map(|(mut series, value)| {
                series.extend(labels.clone().into_iter().chain([(NAME.to_owned(), rule.name().to_owned())]));
                (self.confined(series), value)
            });
            return self.store(key, recorded.collect());
        }
        let restored = if state.report.at == 0 { self.restored(rule.name()) } else { HashMap::new() };
        let is_cut = found.len() > limits::RULE_ALERTS;
        let alerts = found.into_iter().take(limits::RULE_ALERTS).map(|(series, value)| {
            let alert = self.alert(rule, &labels, series, value);
            ActiveAlert { since: restored.get(&alert.labels).copied().unwrap_or(at), ..alert }
        });
        state.active.update(rule, alerts.collect(), at);
        self.store(key, state.active.alerts().flat_map(series_of).collect())?;
        if is_cut { Err(format!("only its first {} alerts are raised", limits::RULE_ALERTS)) } else { Ok(()) }
    }

    fn query(&self, expression: &str, at: Millis, state: &mut State) -> Result<Vector, String> {
        let most = if self.scope.sees_all { limits::CLUSTER_RULE_TIME } else { limits::NAMESPACE_RULE_TIME };
        let own_deadline = cpu_time() + most;
        let is_given_up = || cpu_time() > own_deadline.min(self.deadline) || (self.is_cancelled)();
        let confined = Confined { source: self.tsdb, scope: self.scope };
        let source = Aliased(&confined);
        let result = if is_given_up() {
            Err(Error::GivenUp)
        } else {
            Engine::new(&source, &is_given_up).instant(expression, at)
        };
        match result {
            Ok(Value::Vector(all)) if all.len() > self.scope.budget.max(limits::RULE_ALERTS) => {
                Err(format!("it returns {} series, which exceeds the budget of {}", all.len(), self.scope.budget))
            }
            Ok(Value::Vector(all)) => Ok(all.iter().map(|(labels, value)| (owned(labels), *value)).collect()),
            Ok(Value::Scalar(value)) => Ok(vec![(Labels::new(), value)]),
            Ok(_) => Err("the result is not an instant vector".to_owned()),
            Err(Error::GivenUp) if cpu_time() > own_deadline && self.scope.sees_all => {
                Err(format!("it takes more than {most:?} of CPU time; select fewer series or a shorter range"))
            }
            Err(Error::GivenUp) if cpu_time() > own_deadline => {
                state.paused_until = self.scope.at + limits::RULE_PAUSE.as_millis() as Millis;
                let minutes = limits::RULE_PAUSE.as_secs() / 60;
                Err(format!(
                    "it takes more than {most:?} of CPU time, and is paused for {minutes} minutes; select fewer series or a shorter range"
                ))
            }
            Err(Error::GivenUp) if cpu_time() > self.deadline => {
                Err("the rules before it have used up the time of this namespace".to_owned())
            }
            Err(Error::GivenUp) => Err("it was cancelled at the memory limit for metrics and logs".to_owned()),
            Err(error) => Err(format!("{:.500}", error.to_string())),
        }
    }

    fn alert(&self, rule: &Rule, templates: &Labels, series: Labels, value: f64) -> ActiveAlert {
        let expand = |(name, text): (&String, &String)| (name.clone(), template::expand(text, &series, value).0);
        let mut labels = series.clone();
        labels.remove(NAME);
        labels.extend(templates.iter().map(expand).chain([("alertname".to_owned(), rule.name().to_owned())]));
        labels.retain(|_, value| !value.is_empty());
        let annotations = rule.annotations.iter().map(|(name, text)| expand((name, &text.0))).collect();
        ActiveAlert { labels: self.confined(labels), annotations, value: value.to_string(), since: 0, is_firing: false }
    }

    /// Keeps a namespace's series from passing for those of another, or for built-in ones. Names with a colon are
    /// reserved for rules.
    fn confined(&self, mut labels: Labels) -> Labels {
        if self.scope.sees_all {
            return labels;
        }
        labels.insert("namespace".to_owned(), self.scope.name.clone());
        let may_clash = labels.get(NAME).is_some_and(|name| !name.contains(':'));
        let is_reserved = |job: &String| job == SERVER_JOB || (may_clash && BUILT_IN_JOBS.contains(&job.as_str()));
        if labels.get("job").is_some_and(is_reserved) {
            let job = labels.remove("job");
            labels.extend(job.map(|job| ("exported_job".to_owned(), job)));
        }
        labels
    }

    /// The start times of the alerts that were active when this process last ran.
    fn restored(&self, name: &str) -> HashMap<Labels, Millis> {
        let (mut since, at) = (HashMap::new(), self.scope.at);
        let matchers = [Matcher::equals(NAME, FOR_STATE), Matcher::equals("alertname", name)];
        let time = at - limits::ALERT_OUTAGE.as_millis() as Millis..=at;
        let read = Confined { source: self.tsdb, scope: self.scope }.select(&matchers, time, &mut |labels, samples| {
            if let Some(last) = samples.last().filter(|last| (0.0..=at as f64 / 1000.0).contains(&last.value)) {
                let mut labels = owned(labels);
                labels.remove(NAME);
                since.insert(labels, (last.value * 1000.0).round() as Millis);
            }
            ControlFlow::Continue(())
        });
        read.map(|()| since).unwrap_or_default()
    }

    fn store(&self, key: &str, samples: Vector) -> Result<(), String> {
        let mut series: Vec<u64> = samples.iter().map(|(labels, _)| fingerprint(key, labels)).collect();
        series.sort_unstable();
        if series.windows(2).any(|pair| pair[0] == pair[1]) {
            return Err("several of its series have the same labels after the rule's labels are applied".to_owned());
        }
        let admitted =
            self.budgets.lock().admit(&Account::of_rules(self.scope), key, &series, self.scope.at, self.scope.budget);
        let stored = self.tsdb.scrape(key, self.scope.at, |scrape| {
            for (labels, value) in samples.iter().filter(|_| admitted.is_ok()) {
                let labels: Vec<_> = labels.iter().map(|(name, value)| (name.as_str(), value.as_str())).collect();
                scrape.add(&labels, None, *value);
            }
        });
        admitted.and(match stored.map_err(|error| error.to_string())?.refused {
            0 => Ok(()),
            refused => Err(format!("{refused} of its series have too many or too long labels")),
        })
    }
}

/// The CPU time of this thread. Rules run at a low priority, so by the wall clock a busy server would make cheap rules
/// fail, just when their alerts matter.
pub(super) fn cpu_time() -> Duration {
    CoreTime::own().ran
}

fn owned(labels: &series::Labels) -> Labels {
    labels.iter().map(|(name, value)| (name.to_owned(), value.to_owned())).collect()
}

fn series_of(alert: &ActiveAlert) -> [(Labels, f64); 2] {
    let with = |more: &[(&str, &str)]| {
        let more = more.iter().map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
        alert.labels.clone().into_iter().chain(more).collect()
    };
    [
        (with(&[(NAME, ALERTS), ("alertstate", alert.state())]), 1.0),
        (with(&[(NAME, FOR_STATE)]), alert.since as f64 / 1000.0),
    ]
}

fn unsupported_template(group: &Group, rule: &Rule) -> Option<String> {
    let mut templates = group.labels.values().chain(rule.labels.values()).chain(rule.annotations.values());
    let action =
        templates.find_map(|text| template::expand(&text.0, &Labels::new(), 1.0).1).filter(|_| rule.alert.is_some())?;
    Some(format!("the template action \"{action:.60}\" is not supported, and stays as text"))
}

/// The series that a scope may read.
struct Confined<'a> {
    source: &'a dyn Source,
    scope: &'a Scope,
}

impl Confined<'_> {
    fn since(&self, labels: &series::Labels) -> Millis {
        self.scope.start_of(labels.get("namespace"))
    }

    fn narrowed(&self, matchers: &[Matcher]) -> Vec<Matcher> {
        let own = [
            Matcher::equals("namespace", &self.scope.name),
            Matcher { is_negated: true, ..Matcher::equals("job", SERVER_JOB) },
        ];
        matchers.iter().cloned().chain(own.into_iter().filter(|_| !self.scope.sees_all)).collect()
    }
}

impl Source for Confined<'_> {
    fn select(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&series::Labels, &[Sample]) -> ControlFlow<()>,
    ) -> io::Result<()> {
        VisibleSeries { source: self.source, since: &|labels| Some(self.since(labels)) }.select(
            &self.narrowed(matchers),
            time,
            each,
        )
    }

    fn series(
        &self,
        matchers: &[Matcher],
        time: RangeInclusive<Millis>,
        each: &mut dyn FnMut(&series::Labels) -> ControlFlow<()>,
    ) -> io::Result<()> {
        VisibleSeries { source: self.source, since: &|labels| Some(self.since(labels)) }.series(
            &self.narrowed(matchers),
            time,
            each,
        )
    }
}
