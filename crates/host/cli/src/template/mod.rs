//! Implements the option `--format`, which takes a Go template, as in Docker and podman.
//!
//! Docker applies a template to Go structs, which have methods. cnm applies it to JSON objects, with the template
//! engine `gotmpl`. To make Docker's templates work, this module rewrites method calls to function calls before it
//! parses a template, and adds Docker's template functions.
//!
//! A table's heading row comes from the same template. It is applied to an object in which each field's value is the
//! column title, such as `{"Name": "NAME"}`.

mod fields;
mod time;

use std::sync::Arc;

use cni_protocol::Error;
use gotmpl::{MissingKey, Template, TemplateError, Value as GoValue};
use regex_lite::Regex;
use serde_json::{Map, Value};

use crate::output::Style;
pub(crate) use time::go_time;

/// The field that holds a network's labels. Templates call it as a function: `{{.Label "KEY"}}`.
pub(crate) const LABEL: &str = "Label";
/// The keyword that selects output with headings and aligned columns, as in `--format 'table {{.Name}}'`.
const TABLE: &str = "table";
/// The template for `--format table` without a list of columns. These are the columns of `docker network ls`.
const DEFAULT_COLUMNS: &str = "{{.ID}}\t{{.Name}}\t{{.Driver}}\t{{.Scope}}";
/// Regular expressions and their replacements, which are applied to a template's text before it is parsed.
///
/// For example, `.Created.Unix` becomes `(timeUnix .Created)`.
const REPLACEMENTS: [(&str, &str); 5] = [
    // The template engine needs the keyword `call` to invoke a function that is stored in a field.
    (r#"((?:\$\w*)?\.Label ["`])"#, "call $1"),
    (r"((?:\$\w*)?\.Created)\.Unix\b", "(timeUnix $1)"),
    (r"((?:\$\w*)?\.Created)\.Format\b", "timeFormat $1"),
    (r"json\s+((?:\$\w*)?\.Created)\b", "json (timeRFC3339 $1)"),
    // Print `{{.ConfigFrom}}` as Go prints a struct with one field: the value in braces.
    (r"(\{\{-?\s*)((?:\$\w*)?\.ConfigFrom)(\s*-?\}\})", r#"${1}printf "{%s}" $2.Network$3"#),
];

/// A parsed `--format`.
pub(crate) struct Format {
    /// The parsed template, configured to fail if a field is missing.
    strict: Template,
    /// The same template, configured to print `<no value>` if a field is missing.
    lenient: Template,
    /// Whether the output has headings.
    pub(crate) is_table: bool,
}

impl Format {
    /// Parses the value of `--format`, which is one of:
    ///
    /// - a Go template;
    /// - `json`, which is short for `{{json .}}`;
    /// - `table`, for the default columns;
    /// - `table TEMPLATE`, where `\t` separates the template's columns.
    pub(crate) fn parse(text: &str) -> Result<Self, Error> {
        let (text, is_table) = match text.strip_prefix(TABLE) {
            Some("") => (DEFAULT_COLUMNS, true),
            Some(columns) if columns.starts_with(' ') => (columns.trim_start(), true),
            _ => (text, false),
        };
        // Expand `\t` and `\n`, which a shell passes literally inside single quotes.
        let text = if text == "json" { "{{json .}}".into() } else { text.replace("\\t", "\t").replace("\\n", "\n") };
        let replacements = REPLACEMENTS.iter().filter_map(|(pattern, new)| Some((Regex::new(pattern).ok()?, *new)));
        let text = replacements.fold(text, |text, (pattern, new)| pattern.replace_all(&text, new).into_owned());
        let parse = |missing_key| {
            let template = add_functions(Template::new("--format")).missing_key(missing_key);
            template.parse(&text).map_err(|error| format_error(&error))
        };
        Ok(Self { strict: parse(MissingKey::Error)?, lenient: parse(MissingKey::Invalid)?, is_table })
    }

    /// Returns one line for each object. A table begins with headings, which are the names of the fields of `example`.
    pub(crate) fn render(&self, objects: &[Value], example: &Value, style: Style) -> Result<String, Error> {
        let lines = objects.iter().map(|object| self.line(object)).collect::<Result<Vec<_>, _>>()?;
        if !self.is_table {
            return Ok(lines.iter().map(|line| format!("{line}\n")).collect());
        }
        let fields = example.as_object().into_iter().flat_map(Map::keys);
        let headings = fields.map(|name| (name.clone(), Value::String(heading(name)))).collect();
        let headings = self.line(&Value::Object(headings))?;
        let split = |line: &String| line.split('\t').map(str::to_owned).collect::<Vec<_>>();
        Ok(style.columns(&split(&headings), &lines.iter().map(split).collect::<Vec<_>>()))
    }

    fn line(&self, object: &Value) -> Result<String, Error> {
        let mut object = object.clone();
        fields::add(&mut object);
        let mut data = gotmpl::to_value(&object).map_err(|error| format_error(&error))?;
        if let GoValue::Map(fields) = &mut data
            && let Some(labels) = fields.get(LABEL).cloned()
        {
            Arc::make_mut(fields).insert(LABEL.into(), label_function(labels));
        }
        let line = match self.strict.execute_to_string(&data) {
            // Go's field names begin with an upper-case letter, so a missing `.Nme` is probably a typo, and stays an
            // error. Any other missing key may be an optional map entry, as in `.Labels.team`: print `<no value>` for
            // it.
            Err(TemplateError::MissingKey { key }) if !key.starts_with(char::is_uppercase) => {
                self.lenient.execute_to_string(&data)
            }
            line => line,
        };
        line.map_err(|error| format_error(&error))
    }
}

/// Returns the template function for `{{.Label "KEY"}}`, which looks up KEY in the map `labels`.
///
/// For a table's heading row, `labels` is not a map. The function then returns a heading as Docker does:
/// `com.example.team` becomes `team`.
fn label_function(labels: GoValue) -> GoValue {
    GoValue::Function(Arc::new(move |arguments| {
        let key = argument(arguments, 0).to_string();
        Ok(match &labels {
            GoValue::Map(labels) => labels.get(key.as_str()).cloned().unwrap_or(GoValue::String("".into())),
            _ => GoValue::String(key.rsplit('.').next().unwrap_or_default().replace(['-', '_'], " ").into()),
        })
    }))
}

fn format_error(error: &TemplateError) -> Error {
    Error::config(format!("--format: {error}")).with_details("`{{json .}}` prints all fields that a template can use")
}

/// Converts a field name to a column heading: `CreatedAt` becomes `CREATED AT`.
fn heading(field: &str) -> String {
    if field == "ID" {
        return "NETWORK ID".into();
    }
    let mut heading = String::new();
    let mut after_lower = false;
    for letter in field.chars() {
        if letter.is_uppercase() && after_lower {
            heading.push(' ');
        }
        after_lower = letter.is_lowercase();
        heading.extend(letter.to_uppercase());
    }
    heading
}

/// Adds the functions that Docker's templates have.
fn add_functions(template: Template) -> Template {
    let string_function = |change: fn(&str) -> String| {
        move |arguments: &[GoValue]| Ok(GoValue::String(change(&argument(arguments, 0).to_string()).into()))
    };
    template
        .func("json", |arguments| Ok(GoValue::String(json(&argument(arguments, 0)).to_string().into())))
        .func("upper", string_function(str::to_uppercase))
        .func("lower", string_function(str::to_lowercase))
        .func("title", string_function(title))
        .func("timeRFC3339", string_function(time::rfc3339))
        .func("timeUnix", |arguments| {
            // In a table's heading row, the argument is a column title instead of a time, and must stay unchanged.
            // `time::format` is called only to tell the two apart: it returns `None` unless its input is a time.
            let created = argument(arguments, 0);
            let is_time = time::format(&created.to_string(), "").is_some();
            Ok(if is_time { GoValue::Int(time::unix_seconds(&created.to_string())) } else { created })
        })
        .func("timeFormat", |arguments| {
            let created = argument(arguments, 0).to_string();
            let layout = argument(arguments, 1).to_string();
            Ok(GoValue::String(time::format(&created, &layout).unwrap_or(created).into()))
        })
        .func("join", |arguments| {
            let GoValue::List(parts) = argument(arguments, 0) else {
                return Err(TemplateError::Exec("join: expected a list".into()));
            };
            let parts: Vec<String> = parts.iter().map(GoValue::to_string).collect();
            Ok(GoValue::String(parts.join(&argument(arguments, 1).to_string()).into()))
        })
        .func("truncate", |arguments| {
            let width = usize::try_from(argument(arguments, 1).as_int().unwrap_or_default()).unwrap_or_default();
            Ok(GoValue::String(argument(arguments, 0).to_string().chars().take(width).collect::<String>().into()))
        })
        .func("pad", |arguments| {
            let text = argument(arguments, 0).to_string();
            let spaces = |index: usize| {
                " ".repeat(usize::try_from(argument(arguments, index).as_int().unwrap_or_default()).unwrap_or_default())
            };
            let padded = if text.is_empty() { text } else { format!("{}{text}{}", spaces(1), spaces(2)) };
            Ok(GoValue::String(padded.into()))
        })
        // Override the template engine's `index`, so that a missing label yields an empty string, as in Docker.
        .func("index", |arguments| {
            let found = arguments.iter().skip(1).try_fold(argument(arguments, 0), |value, key| value.index(key))?;
            Ok(if found == GoValue::Nil { GoValue::String("".into()) } else { found })
        })
        .func("split", |arguments| {
            let text = argument(arguments, 0).to_string();
            let separator = argument(arguments, 1).to_string();
            Ok(GoValue::List(text.split(&separator).map(|part| GoValue::String(part.into())).collect()))
        })
}

fn argument(arguments: &[GoValue], index: usize) -> GoValue {
    arguments.get(index).cloned().unwrap_or(GoValue::Nil)
}

fn title(text: &str) -> String {
    let mut letters = text.chars();
    letters.next().map_or_else(String::new, |first| first.to_uppercase().chain(letters).collect())
}

/// Converts a template value to JSON, for the template function `json`.
fn json(value: &GoValue) -> Value {
    match value {
        GoValue::Bool(value) => (*value).into(),
        GoValue::Int(value) => (*value).into(),
        GoValue::Uint(value) => (*value).into(),
        GoValue::Float(value) => (*value).into(),
        GoValue::String(value) => (**value).into(),
        GoValue::List(values) => values.iter().map(json).collect(),
        GoValue::Map(members) => {
            let printed = members.iter().filter(|(_, value)| !value.is_function());
            let mut object: Map<String, Value> = printed.map(|(name, value)| (name.to_string(), json(value))).collect();
            fields::remove(&mut object);
            object.into()
        }
        _ => Value::Null,
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn print(format: &str) -> Result<String, Error> {
        let network = |name: &str| {
            json!({"Name": name, "CreatedAt": "today", "IPAM": {"Config": [{"Subnet": "10.1.0.0/24"}, {"Subnet": "fd00::/64"}]},
                   "Labels": {"team": "shop"}, "Label": {"com.example.my-team": "a,b"}, "ID": "4b5e57f6eb2f", "Driver": "bridge",
                   "Scope": "local", "Internal": false})
        };
        Format::parse(format)?.render(&[network("web"), network("database")], &network("example"), Style::PLAIN)
    }

    #[test]
    fn templates_work_as_in_docker() {
        for (format, expected) in [
            ("[{{pad .Name 1 2}}]", "[ web  ]\n[ database  ]\n"),
            ("{{.Label `com.example.my-team`}}", "a,b\na,b\n"),
            ("{{.Name}}", "web\ndatabase\n"),
            ("{{range .IPAM.Config}}{{.Subnet}} {{end}}", "10.1.0.0/24 fd00::/64 \n10.1.0.0/24 fd00::/64 \n"),
            ("{{json .Labels}}", "{\"team\":\"shop\"}\n{\"team\":\"shop\"}\n"),
            ("{{index .Labels \"team\" | upper}}", "SHOP\nSHOP\n"),
            ("{{.Name | title}}:{{.Internal}}", "Web:false\nDatabase:false\n"),
            ("{{join (split .Name \"a\") \"-\"}}", "web\nd-t-b-se\n"),
            ("{{.Label \"com.example.my-team\"}}|{{$.Label \"x\"}}|{{upper (.Label \"x\")}}", "a,b||\na,b||\n"),
            ("{{.Labels.team}} {{.Labels.x}} {{index .Labels \"x\"}}", "shop <no value> \nshop <no value> \n"),
            ("{{$n := .}}{{$n.Label \"com.example.my-team\"}}", "a,b\na,b\n"),
            ("{{truncate .ID 4}}", "4b5e\n4b5e\n"),
            (
                "table {{.ID}}\\t{{.Label \"com.example.my-team\"}}",
                "NETWORK ID     my team\n4b5e57f6eb2f   a,b\n4b5e57f6eb2f   a,b\n",
            ),
            (
                "table",
                "NETWORK ID     NAME       DRIVER   SCOPE\n4b5e57f6eb2f   web        bridge   local\n\
                 4b5e57f6eb2f   database   bridge   local\n",
            ),
            ("table {{.Name}}\\t{{.CreatedAt}}", "NAME       CREATED AT\nweb        today\ndatabase   today\n"),
        ] {
            assert_eq!(print(format).unwrap(), expected, "{format}");
        }
        let without_lines =
            Format::parse("table {{.Name}}").unwrap().render(&[], &json!({"Name": "web"}), Style::PLAIN);
        assert_eq!(without_lines.unwrap(), "NAME\n");
        let all = print("json").unwrap();
        let all: Value = serde_json::from_str(all.lines().next().unwrap()).unwrap();
        assert_eq!((&all["Name"], all.get(LABEL)), (&json!("web"), None));
    }

    #[test]
    fn an_invalid_template_is_an_error() {
        for format in ["{{.Name", "{{unknown .}}", "{{join .Name \",\"}}", "{{.Nme}}"] {
            let error = print(format).unwrap_err();
            assert!(error.msg.starts_with("--format: ") && error.details.contains("{{json .}}"), "{format}: {error}");
        }
    }
}
