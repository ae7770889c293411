//! Converts a YAML template to JSON as CloudFormation does: `!Ref x` becomes `{"Ref": "x"}`.

use anyhow::{Context, Result, bail};
use saphyr::{LoadableYamlNode as _, Scalar, Yaml};
use serde_json::{Map, Value, json};

/// Parses a template, which must be a single YAML document, into JSON.
///
/// # Errors
/// When the text is not valid YAML or cannot be represented as JSON.
pub(crate) fn read(text: &str) -> Result<Value> {
    let documents = Yaml::load_from_str(text).context("the template is not valid YAML")?;
    match documents.as_slice() {
        [document] => plain(document),
        other => bail!(
            "the template has {} YAML documents instead of one",
            other.len()
        ),
    }
}

fn plain(node: &Yaml<'_>) -> Result<Value> {
    Ok(match node {
        Yaml::Value(scalar) => match scalar {
            Scalar::Null => Value::Null,
            Scalar::Boolean(value) => json!(value),
            Scalar::Integer(value) => json!(value),
            Scalar::FloatingPoint(value) => json!(value.into_inner()),
            Scalar::String(value) => json!(value),
        },
        Yaml::Sequence(items) => items.iter().map(plain).collect::<Result<_>>()?,
        Yaml::Mapping(entries) => {
            let mut fields = Map::new();
            for (key, value) in entries {
                fields.insert(name(key)?, plain(value)?);
            }
            Value::Object(fields)
        }
        Yaml::Tagged(tag, value) => long(&tag.suffix, plain(value)?),
        Yaml::Representation(..) | Yaml::Alias(_) | Yaml::BadValue => {
            bail!("the template has a value that CloudFormation does not support: {node:?}")
        }
    })
}

fn name(key: &Yaml<'_>) -> Result<String> {
    match plain(key)? {
        Value::String(name) => Ok(name),
        Value::Number(number) => Ok(number.to_string()),
        other => bail!("{other} is not a valid field name"),
    }
}

/// Expands a short-form intrinsic function, such as `!GetAtt`, into its JSON form.
fn long(tag: &str, value: Value) -> Value {
    let (function, value) = match (tag, value) {
        ("Ref" | "Condition", value) => (tag.to_owned(), value),
        ("GetAtt", Value::String(path)) => {
            let (resource, attribute) = path.split_once('.').unwrap_or((&path, ""));
            ("Fn::GetAtt".to_owned(), json!([resource, attribute]))
        }
        (tag, value) => (format!("Fn::{tag}"), value),
    };
    Value::Object(Map::from_iter([(function, value)]))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn short_forms_are_expanded() {
        let text = "a: !Ref b\nc: !If [d, !GetAtt e.f.g, !Sub '${h}']\ni: {2: yes, 3: '4'}";
        let long = json!({
            "a": {"Ref": "b"},
            "c": {"Fn::If": ["d", {"Fn::GetAtt": ["e", "f.g"]}, {"Fn::Sub": "${h}"}]},
            "i": {"2": "yes", "3": "4"},
        });
        assert_eq!(read(text).unwrap(), long);
    }

    #[test]
    fn invalid_templates_are_rejected() {
        assert!(read("a: [").is_err());
        assert!(read("a: 1\n---\nb: 2").is_err());
        assert!(read("[1]: 2").is_err());
    }
}
