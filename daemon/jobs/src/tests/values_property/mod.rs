//! The property *values*: an undo gives back exactly what the change replaced, and keeps every
//! later change of other leaves. Otherwise it changes nothing, and names what prevents it.
//!
//! The manual has two exceptions. With `secrets: false` the present secrets stay, and a map that is
//! set or merged keeps the stored type of an equal number.
//!
//! `TIEBEAM_VALUES_FACTOR` multiplies the 48 cases.

mod model;
mod neighbours;
mod secrets;

use super::archive::ArchivingCluster;
use model::{HOLDER, MALL, PERMITTED, SECRETS, SHOP, Values, covers, predict, schema};
use serde_json::{Value, json};
use std::collections::BTreeMap;
use tiebeam_proto::Outcome;
use tiebeam_testkit::{SplitMixRng, seed};

const CASES: u64 = 48;
const STEPS: u64 = 30;

/// Each case has a random subset of the options, so that one fault does not hide the others.
struct Generator {
    dice: SplitMixRng,
    has_floats: bool,
    has_shop: bool,
    has_holder: bool,
    recent_path: String,
}

impl Generator {
    fn new(seed: u64) -> Generator {
        let mut dice = SplitMixRng::new(seed);
        let [has_floats, has_shop, has_holder] = [2; 3].map(|end| dice.below(end) > 0);
        Generator { dice, has_floats, has_shop, has_holder, recent_path: PERMITTED.to_owned() }
    }

    fn one_in(&mut self, count: u64) -> bool {
        self.dice.below(count) == 0
    }

    fn pick<T: Clone>(&mut self, items: &[T]) -> T {
        items[self.dice.below(items.len() as u64) as usize].clone()
    }

    /// `a-b` sorts between `a` and the members of `a`.
    fn name_below(&mut self, path: &str) -> &'static str {
        match path {
            "app" if self.has_shop => self.pick(&["shop", "shop", "shop", "mall", "team", "team"]),
            "app" => self.pick(&["team", "team", "flags"]),
            SHOP | MALL => self.pick(&["pw", "pw", "a", "b"]),
            _ => self.pick(&["a", "a", "a-b", "b"]),
        }
    }

    fn path(&mut self) -> String {
        if !self.one_in(3) {
            let mut path = "app".to_owned();
            for _ in 0..self.pick(&[1, 2, 2, 2, 3, 3]) {
                if !SECRETS.contains(&path.as_str()) {
                    path = format!("{path}/{}", self.name_below(&path));
                }
            }
            self.recent_path = path;
        }
        self.recent_path.clone()
    }

    fn map(&mut self, path: &str) -> Value {
        let mut map = json!({});
        for _ in 0..self.dice.below(4) {
            let name = self.name_below(path);
            map[name] = self.value(&format!("{path}/{name}"));
        }
        map
    }

    fn value(&mut self, path: &str) -> Value {
        if SECRETS.contains(&path) {
            return Value::String(self.dice.text(12));
        }
        let depth = path.matches('/').count() as u64;
        if [SHOP, MALL].contains(&path) || self.dice.below(depth * depth + 2) < 2 {
            return self.map(path);
        }
        let leaves = match self.dice.below(if self.has_floats { 4 } else { 1 }) {
            0 => json!([null, null, true, false, 0, -7, u64::MAX, 0.5, "", "1", "é ", [], [null]]),
            1 => json!([[50.0, 99.5], [50, 99.5], [2, {"x": 2.0}], [2.0, {"x": 2}], -3.0, 1e18]),
            _ => json!([1, 1.0]),
        };
        self.pick(leaves.as_array().unwrap())
    }

    /// The parameters of a `config_change` of `first`, and of further paths within `scope`.
    fn several_changes(&mut self, first: String, scope: &str) -> Value {
        let mut paths = vec![first];
        for _ in 0..4 {
            let path = self.path();
            let overlaps = paths.iter().any(|it| covers(it, &path) || covers(&path, it));
            if covers(scope, &path) && !overlaps {
                paths.push(path);
            }
        }
        let (mut set, mut delete, mut expect) = (json!({}), Vec::new(), json!({}));
        for path in paths {
            if self.one_in(3) {
                delete.push(path);
            } else {
                set[path.as_str()] = self.value(&path);
            }
        }
        let absent = self.path();
        if covers(scope, &absent) && self.one_in(3) {
            expect[absent.as_str()] = json!(0);
        }
        json!({"set": set, "delete": delete, "expect": expect})
    }

    /// The paths of a move. Shops and their secrets move only among each other, because the model
    /// knows only their schemas.
    fn two_paths(&mut self, from: String) -> Option<[String; 2]> {
        if self.has_shop && self.one_in(2) {
            let [shop, mall] = self.pick(&[[SHOP, MALL], SECRETS]).map(str::to_owned);
            return Some(if self.one_in(3) { [mall, shop] } else { [shop, mall] });
        }
        let mut tries = (0..8).map(|_| self.path());
        let to = tries.find(|it| !covers(it, &from) && !covers(&from, it))?;
        let is_shop = |path: &str| [SHOP, MALL].contains(&path);
        let is_other = !is_shop(&from) && !is_shop(&to) && !SECRETS.contains(&from.as_str());
        is_other.then_some([from, to])
    }

    /// Returns a user, a job and its parameters.
    fn call(&mut self, first: u64, newest: u64) -> (&'static str, &'static str, Value) {
        let path = self.path();
        let anyone = if self.has_holder && self.one_in(2) { HOLDER } else { "root" };
        let user = if covers(PERMITTED, &path) { anyone } else { "root" };
        let reach = self.pick(&[2, 4, STEPS]).min(newest - first);
        let revision = newest - self.dice.below(reach);
        if self.one_in(7)
            && let Some([from, to]) = self.two_paths(path.clone())
        {
            let is_own = covers(PERMITTED, &from) && covers(PERMITTED, &to);
            let user = if is_own { anyone } else { "root" };
            return (user, "config_move", json!({"from": from, "to": to}));
        }
        match self.dice.below(22) {
            0..=5 if newest > first => {
                (anyone, "config_undo", json!({"revision": revision, "secrets": !self.one_in(3)}))
            }
            6 => {
                let params = json!({"revision": revision, "path": path, "secrets": self.one_in(2)});
                ("root", "config_rollback", params)
            }
            7 => ("root", "config_rollback", json!({"revision": revision})),
            8 | 9 => (user, "config_delete", json!({"path": path})),
            10 => ("root", "config_merge", json!({"path": "app", "value": self.map("app")})),
            11 | 12 if !SECRETS.contains(&path.as_str()) => {
                (user, "config_merge", json!({"path": path, "value": self.map(&path)}))
            }
            13 if self.has_shop => {
                let schema = schema(!self.one_in(3));
                ("root", "config_schema_set", json!({"path": SHOP, "schema": schema}))
            }
            14..=16 => {
                let scope = if user == HOLDER { PERMITTED } else { "app" };
                (user, "config_change", self.several_changes(path, scope))
            }
            _ => (user, "config_set", json!({"path": path, "value": self.value(&path)})),
        }
    }
}

fn stored_values(real: &ArchivingCluster) -> Values {
    let mut values = Values::default();
    for section in ["app", "schemas"] {
        values.add(section, &real.cluster.value(section).unwrap());
    }
    values
}

/// Runs a job on the cluster and on the model. A plan's parameters come from its dry run's record.
/// Returns whether the job has made a revision.
fn compare(
    real: &mut ArchivingCluster,
    revisions: &mut BTreeMap<u64, Values>,
    (user, job, mut params): (&str, &str, Value),
    is_planned: bool,
) -> Result<bool, String> {
    let before = revisions[&real.cluster.state.revision].clone();
    let predicted = predict(revisions, user, job, &params);
    if is_planned {
        params = json!(real.run(user, job, &params, true).parameters);
    }
    let record = real.run(user, job, &params, false);
    let text = record.result.result_desc.clone().unwrap_or_default();
    let names = |word: &String| text.split([' ', ':', ',', '.', '`']).any(|it| it == word.as_str());
    let expected = match (predicted, record.outcome == Some(Outcome::Ok)) {
        (Ok(values), true) => values,
        (Ok(_), false) => return Err(format!("{job} is refused without need: {text}")),
        (Err(obstacles), false) if obstacles.iter().any(names) => before.clone(),
        (Err(obstacles), _) => return Err(format!("{job} names none of {obstacles:?}: {text}")),
    };
    let found = stored_values(real);
    if let Some(at) = found.differences(&expected).first() {
        return Err(format!(
            "{job} leaves {:?} at {at}, not {:?}",
            found.0.get(at),
            expected.0.get(at)
        ));
    }
    let has_changed = found != before;
    if record.result.result_revision.is_some() != has_changed {
        return Err(format!("{job} must make a revision exactly if it changes something"));
    }
    revisions.insert(real.cluster.state.revision, found);
    Ok(has_changed)
}

/// How many jobs have changed something, which shows that the cases are not idle.
#[derive(Debug, Default)]
struct Counts {
    undos: u64,
    moves: u64,
    undos_of_secrets: u64,
    moves_of_secrets: u64,
}

/// A fault comes with the steps to it.
fn run_case(seed: u64, counts: &mut Counts) -> Result<(), (String, String)> {
    let mut generator = Generator::new(seed);
    let mut real = ArchivingCluster::new();
    let may = ["config_get", "config_set", "config_merge", "config_delete", "config_undo"];
    real.run_ok("user_create", json!({"username": HOLDER, "userid": 1001, "group": "exausers"}));
    real.run_ok("permit_issue", json!({"to": HOLDER, "may": may, "paths": [PERMITTED]}));
    real.run_ok("config_schema_set", json!({"path": SHOP, "schema": schema(generator.one_in(3))}));
    real.run_ok("config_schema_set", json!({"path": MALL, "schema": schema(false)}));
    if generator.has_shop && !generator.one_in(4) {
        real.run_ok("config_set", json!({"path": SHOP, "value": {"pw": "first"}}));
    }
    let first = real.cluster.state.revision;
    let mut revisions = BTreeMap::from([(first, stored_values(&real))]);
    let mut steps = Vec::new();
    for _ in 0..STEPS {
        let newest = real.cluster.state.revision;
        let (user, job, mut params) = generator.call(first, newest);
        if ["config_set", "config_change"].contains(&job) && generator.one_in(2) {
            params["remove_secrets"] = true.into();
        }
        let has_values = params.get("value").is_some() || job == "config_change";
        let is_planned = has_values && generator.one_in(5);
        let verb = if is_planned { "plans and applies" } else { "runs" };
        steps.push(format!("at revision {newest}, {user} {verb} {job} {params}"));
        let has_changed = compare(&mut real, &mut revisions, (user, job, params), is_planned)
            .map_err(|fault| (fault, steps.join("\n")))?;
        let has_gained =
            revisions[&real.cluster.state.revision].has_gained_secret(&revisions[&newest]);
        let (all, of_secrets) = match job {
            "config_undo" => (&mut counts.undos, &mut counts.undos_of_secrets),
            "config_move" => (&mut counts.moves, &mut counts.moves_of_secrets),
            _ => continue,
        };
        *all += u64::from(has_changed);
        *of_secrets += u64::from(has_gained);
    }
    Ok(())
}

mod seeded {
    use super::*;

    fn cases() -> u64 {
        let factor = std::env::var("TIEBEAM_VALUES_FACTOR");
        CASES * factor.map_or(1, |text| text.parse::<u64>().unwrap())
    }

    #[test]
    fn a_secret_is_never_recorded_in_clear_and_returns_with_its_values() {
        let mut seeds = SplitMixRng::new(seed(1));
        let mut counts = BTreeMap::<&str, u64>::new();
        for _ in 0..cases() {
            let (mut case, mut steps) = (secrets::Case::new(seeds.next_u64()), Vec::new());
            for _ in 0..STEPS {
                let (job, params) = case.call();
                steps.push(format!("{job} {params}"));
                case.run(job, &params).unwrap_or_else(|it| panic!("{}\n{it}", steps.join("\n")));
            }
            case.counts.iter().for_each(|(job, count)| *counts.entry(job).or_default() += count);
        }
        assert_eq!(counts.values().filter(|count| **count > 0).count(), 9, "{counts:?}");
    }

    #[test]
    fn a_plan_is_stale_only_after_a_change_of_its_own_paths() {
        let mut seeds = SplitMixRng::new(seed(1));
        (0..cases() / 4).for_each(|_| neighbours::run_case(seeds.next_u64(), STEPS));
    }

    #[test]
    fn an_undo_gives_back_what_was_there_or_names_what_prevents_it() {
        let cases = cases();
        let mut seeds = SplitMixRng::new(seed(1));
        let mut counts = Counts::default();
        let mut failures = Vec::new();
        for case in 0..cases {
            if let Err((fault, steps)) = run_case(seeds.next_u64(), &mut counts) {
                println!("case {case}: {fault}");
                failures.push(format!("{steps}\n{fault}"));
            }
        }
        if let Some(shortest) = failures.iter().min_by_key(|it| it.len()) {
            panic!("{} of {cases} cases fail. The shortest:\n{shortest}", failures.len());
        }
        println!("{cases} cases of {STEPS} steps, with {counts:?}");
        assert!(counts.undos >= cases, "the cases hardly undo anything");
        assert!(counts.moves > counts.moves_of_secrets, "no case moves a value in clear");
        assert!(counts.undos_of_secrets > 0, "no case brings a secret back");
        assert!(counts.moves_of_secrets > 0, "no case moves a secret");
    }
}
