//! Declares a job's parameters as a struct, so that the compiler checks their names and types.
//!
//! `check_params` stays the only validator. Defaults are never written into the map, because
//! records, plans and request ids depend on it.

use crate::JobError;
use serde_json::Value;
use tiebeam_core::ConfigPath;
use tiebeam_core::job::declaration::{Declaration, Param, ParamType, Params};

/// Emits the struct, its `PARAMS` for the declaration, and `read`.
///
/// A field is `name: Type = declaration;`, with `, default VALUE` before the semicolon if the
/// type's own default is wrong. The declaration is `mandatory(..)`, `optional(..)` or a shared
/// constant, and a doc comment is its help. `Args::name` is that declaration, for shared code.
macro_rules! params {
    (struct $name:ident $(<$life:lifetime>)? {$(
        $(#[doc = $help:literal])*
        $field:ident: $type:ty = $param:expr $(, default $default:expr)?;
    )+}) => {
        // Only shared code reads some of the fields, and through a struct of its own.
        #[allow(dead_code)]
        pub(crate) struct $name $(<$life>)? {
            $(pub $field: $type,)+
        }

        #[allow(dead_code, non_upper_case_globals, unused_imports)]
        impl $(<$life>)? $name $(<$life>)? {
            $(pub const $field: tiebeam_core::job::declaration::Param = {
                use tiebeam_core::job::declaration::ParamType::*;
                use $crate::framework::params::{declare, mandatory, optional};
                declare::<$type>($param, stringify!($field), concat!($($help),*))
            };)+

            pub const PARAMS: &'static [tiebeam_core::job::declaration::Param] =
                &[$(Self::$field),+];

            /// A value of another type counts as absent, because hooks also see unchecked and
            /// redacted calls. `check_readable` keeps such a value from the job function.
            pub fn read(params: &$($life)? tiebeam_core::job::declaration::Params) -> Self {
                Self {$(
                    $field: params
                        .get(Self::$field.name)
                        .and_then(<$type as $crate::framework::params::Field>::read)
                        $(.or(Some($default)))?
                        .unwrap_or_default(),
                )+}
            }
        }
    };
}
pub(crate) use params;

pub const fn mandatory(kind: ParamType) -> Param {
    Param::mandatory("", kind, "")
}

pub const fn optional(kind: ParamType) -> Param {
    Param::optional("", kind, "")
}

/// Completes a declaration from its field. This runs in the compiler.
pub const fn declare<T: Field>(mut param: Param, field: &'static str, help: &'static str) -> Param {
    let name = if let [b'r', b'#', ..] = field.as_bytes() { field.split_at(2).1 } else { field };
    assert!(param.name.is_empty() || param.name.eq_ignore_ascii_case(name), "the names differ");
    let wire_name = match param.kind {
        ParamType::IntOrLine => "str",
        ParamType::Nodes => "list",
        kind => kind.wire_name(),
    };
    assert!(
        T::WIRE_NAME.is_empty() || T::WIRE_NAME.eq_ignore_ascii_case(wire_name),
        "the types differ"
    );
    if !help.is_empty() {
        param.about = help.trim_ascii_start();
    }
    Param { name, fits_field: Some(|value| T::read(value).is_some()), ..param }
}

/// Fails for a value that its field cannot hold. A master of another version may have admitted it.
pub fn check_readable(declaration: &Declaration, params: &Params) -> Result<(), JobError> {
    for param in declaration.params {
        if let (Some(fits), Some(value)) = (param.fits_field, params.get(param.name))
            && !value.is_null()
            && !fits(value)
        {
            return Err(JobError::Failed(format!("`{}` cannot be read: see job_help", param.name)));
        }
    }
    Ok(())
}

/// A call for an entry that exists, with the entry's `stored` fields in place of those that the
/// call lacks. A null has no such place, so its field gets the default.
pub(crate) fn with_kept_fields(given: &Params, stored: Value) -> Params {
    let mut all = if let Value::Object(fields) = stored { fields } else { Params::new() };
    all.extend(given.clone());
    all.retain(|_, value| !value.is_null());
    all
}

/// The type of a field. Most borrow, so that a read copies no secret and no long list.
pub trait Field {
    /// The type of a checked value, as `job_desc` names it. It is empty for any type.
    const WIRE_NAME: &str;
    type Borrowed<'a>;

    fn read(value: &Value) -> Option<Self::Borrowed<'_>>;
}

macro_rules! fields {
    ($($type:ty as $borrowed:ty, $wire_name:literal, |$value:ident| $read:expr;)+) => {$(
        impl Field for $type {
            const WIRE_NAME: &'static str = $wire_name;
            type Borrowed<'a> = $borrowed;

            fn read($value: &Value) -> Option<Self::Borrowed<'_>> {
                $read
            }
        }
    )+};
}

fields! {
    bool as bool, "bool", |value| value.as_bool();
    i64 as i64, "int", |value| value.as_i64();
    u64 as u64, "int", |value| value.as_u64();
    usize as usize, "int", |value| value.as_u64()?.try_into().ok();
    &str as &'a str, "str", |value| value.as_str();
    ConfigPath as ConfigPath, "str", |value| ConfigPath::parse(value.as_str()?).ok();
    Strings<'_> as Strings<'a>, "list", |value| Some(Strings(value.as_array()?));
    &Params as &'a Params, "dict", |value| value.as_object();
    &Value as &'a Value, "", |value| Some(value);
}

impl<T: Field> Field for Option<T> {
    const WIRE_NAME: &'static str = T::WIRE_NAME;
    type Borrowed<'a> = Option<T::Borrowed<'a>>;

    fn read(value: &Value) -> Option<Self::Borrowed<'_>> {
        T::read(value).map(Some)
    }
}

#[derive(Clone, Copy, Default, serde::Serialize)]
pub struct Strings<'a>(&'a [Value]);

impl<'a> Strings<'a> {
    pub fn iter(self) -> impl Iterator<Item = &'a str> {
        self.0.iter().filter_map(Value::as_str)
    }

    pub fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub fn to_vec(self) -> Vec<String> {
        self.iter().map(str::to_owned).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;
    use tiebeam_core::job::call_validation::check_params;
    use tiebeam_core::job::declaration::AllowedValues;

    #[test]
    fn every_job_reads_what_admission_admits() {
        let samples = json!([null, true, 0, -1, 1, 0.5, i64::MIN, i64::MAX, "", "7", "-7", "word",
            "app/web", "11.89", "a\tb", [], ["a", 1], [{}], {}, {"a": 1}]);
        let internal = [&crate::NODE_JOIN, &crate::FILE_UPLOAD, &crate::USER_INIT];
        for job in crate::JOBS.iter().chain(&internal) {
            for params in job.declaration.params.chunks(1) {
                let param = params[0];
                let place = format!("{} {}", job.declaration.name, param.name);
                assert!(param.fits_field.is_some(), "{place} is in no struct");
                let mut values = samples.as_array().unwrap().clone();
                if let AllowedValues::Range(least, most) = param.allowed {
                    values.extend([json!(least), json!(most)]);
                }
                let alone = Declaration { params, ..Declaration::READ };
                let calls =
                    values.into_iter().map(|value| Params::from_iter([(param.name.into(), value)]));
                let mut admitted =
                    Vec::from_iter(calls.filter_map(|call| check_params(&alone, &call).ok()));
                admitted.retain(|call| !call.is_empty());
                assert!(!admitted.is_empty(), "{place} admits no sample");
                for call in admitted {
                    assert!(check_readable(&alone, &call).is_ok(), "{place}: {call:?}");
                }
            }
        }
    }

    #[test]
    fn an_unreadable_value_is_named_but_not_shown() {
        let job = crate::find_job("user_passwd").unwrap();
        let params = Params::from_iter([("password".to_owned(), json!(["hunter2"]))]);
        let error = check_readable(&job.declaration, &params).unwrap_err();
        assert_eq!(error.to_string(), "`password` cannot be read: see job_help");
    }
}
