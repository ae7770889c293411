//! Evaluates a template's parameters, conditions, mappings and intrinsic functions.
//!
//! A reference to a resource resolves to its logical name; a secret resolves to an ARN that ends with its name.

use std::collections::{BTreeMap, BTreeSet};

use anyhow::{Context, Result, bail};
use serde_json::{Map, Value};

/// Placeholder for the stack name.
const STACK: &str = "rehearsal";

/// Evaluates expressions in a CloudFormation template, given its parameter values.
#[derive(Debug, Clone)]
pub(crate) struct Resolver {
    template: Value,
    parameters: BTreeMap<String, Value>,
}

impl Resolver {
    /// Uses the parameter defaults, overridden by `given`.
    ///
    /// # Errors
    /// When a given parameter is unknown or its value is not allowed.
    pub(crate) fn new(template: Value, given: &[(String, String)]) -> Result<Self> {
        let declared = template
            .get("Parameters")
            .and_then(Value::as_object)
            .cloned()
            .unwrap_or_default();
        // A parameter without a default refers to a resource or secret, so its name serves as a placeholder.
        let parameters: BTreeMap<String, Value> = declared
            .iter()
            .map(|(name, of)| {
                let default = of.get("Default").cloned();
                (name.clone(), default.unwrap_or_else(|| name.clone().into()))
            })
            .collect();
        let mut resolver = Self {
            template,
            parameters,
        };
        for (name, value) in given {
            resolver.set(name, value)?;
        }
        Ok(resolver)
    }

    pub(super) fn set(&mut self, name: &str, value: &str) -> Result<()> {
        let declared = self
            .template
            .get("Parameters")
            .and_then(|all| all.get(name));
        let declared = declared.with_context(|| format!("the template has no parameter {name}"))?;
        if let Some(allowed) = declared.get("AllowedValues").and_then(Value::as_array)
            && !allowed
                .iter()
                .any(|one| text(one).as_deref() == Some(value))
        {
            bail!("{name} cannot be {value}: {}", Value::from(allowed.clone()));
        }
        self.parameters.insert(name.to_owned(), value.into());
        Ok(())
    }

    /// The resources whose conditions are true, with their properties not yet resolved.
    pub(super) fn resources(&self) -> Result<BTreeMap<&str, &Value>> {
        let declared = self.template.get("Resources").and_then(Value::as_object);
        let mut existing = BTreeMap::new();
        for (name, resource) in declared.into_iter().flatten() {
            let condition = resource.get("Condition").and_then(Value::as_str);
            if condition.map_or(Ok(true), |condition| self.condition(condition))? {
                existing.insert(name.as_str(), resource);
            }
        }
        Ok(existing)
    }

    /// The resources that `name` depends on, which CloudFormation creates before it and deletes after it.
    pub(super) fn dependencies(&self, name: &str) -> Result<BTreeSet<String>> {
        let resources = self.resources()?;
        let resource = resources.get(name);
        let resource = resource.with_context(|| format!("the stack has no resource {name}"))?;
        let mut names: BTreeSet<String> = match resource.get("DependsOn") {
            Some(Value::Array(several)) => several.iter().filter_map(text).collect(),
            one => one.and_then(text).into_iter().collect(),
        };
        self.add_references(resource, &mut names)?;
        names.retain(|name| resources.contains_key(name.as_str()));
        Ok(names)
    }

    fn add_references(&self, value: &Value, names: &mut BTreeSet<String>) -> Result<()> {
        let call = value.as_object().and_then(function);
        let first = |arguments: &Value| text(arguments.get(0).unwrap_or(arguments));
        let inner: Vec<&Value> = match (call, value) {
            (Some(("Ref" | "Fn::GetAtt", arguments)), _) => {
                names.extend(first(arguments));
                Vec::new()
            }
            (Some(("Fn::Sub", arguments)), _) => {
                let template = first(arguments).unwrap_or_default();
                let variables = template.split("${").skip(1);
                let variables = variables.filter_map(|rest| rest.split(['.', '}']).next());
                names.extend(variables.map(str::to_owned));
                arguments.get(1).into_iter().collect()
            }
            (Some(("Fn::If", arguments)), _) => {
                let holds = self.condition(&first(arguments).unwrap_or_default())?;
                arguments
                    .get(if holds { 1 } else { 2 })
                    .into_iter()
                    .collect()
            }
            (_, Value::Object(fields)) => fields.values().collect(),
            (_, Value::Array(items)) => items.iter().collect(),
            _ => Vec::new(),
        };
        inner
            .into_iter()
            .try_for_each(|value| self.add_references(value, names))
    }

    /// The properties of a resource.
    ///
    /// # Errors
    /// When the resource does not exist or uses an unsupported function.
    pub(crate) fn properties(&self, resource: &str) -> Result<Value> {
        let path = format!("/Resources/{resource}/Properties");
        let found = self.template.pointer(&path);
        let found = found.with_context(|| format!("the template has no resource {resource}"))?;
        self.value(found)
            .with_context(|| format!("read {resource}"))
    }

    fn value(&self, value: &Value) -> Result<Value> {
        match value {
            Value::Array(items) => {
                let items = items.iter().map(|item| self.value(item));
                // `AWS::NoValue` removes the item.
                items
                    .filter(|item| !matches!(item, Ok(Value::Null)))
                    .collect()
            }
            Value::Object(fields) => match function(fields) {
                Some((name, arguments)) => self.call(name, arguments),
                None => {
                    let mut known = Map::new();
                    for (name, value) in fields {
                        match self.value(value)? {
                            Value::Null => {}
                            value => _ = known.insert(name.clone(), value),
                        }
                    }
                    Ok(Value::Object(known))
                }
            },
            plain => Ok(plain.clone()),
        }
    }

    fn call(&self, function: &str, arguments: &Value) -> Result<Value> {
        let list = arguments.as_array().map(Vec::as_slice);
        Ok(match (function, arguments, list) {
            ("Ref", Value::String(name), _) => self.reference(name),
            ("Fn::GetAtt", _, Some([resource, attribute])) => {
                format!("{}.{}", word(resource)?, word(attribute)?).into()
            }
            ("Fn::If", _, Some([condition, yes, no])) => match self.condition(word(condition)?)? {
                true => self.value(yes)?,
                false => self.value(no)?,
            },
            ("Fn::FindInMap", _, Some([map, first, second])) => {
                let (first, second) = (self.value(first)?, self.value(second)?);
                let found = self
                    .template
                    .get("Mappings")
                    .and_then(|maps| maps.get(word(map).ok()?));
                let found = found.and_then(|map| map.get(text(&first)?)?.get(text(&second)?));
                found
                    .with_context(|| format!("{map} has no {first}, {second}"))?
                    .clone()
            }
            ("Fn::Select", _, Some([index, items])) => {
                let items = self.value(items)?;
                let item = items.pointer(&format!("/{index}"));
                item.with_context(|| format!("{items} has no item {index}"))?
                    .clone()
            }
            ("Fn::Split", _, Some([separator, whole])) => {
                let whole = self.value(whole)?;
                word(&whole)?.split(word(separator)?).collect()
            }
            ("Fn::Sub", Value::String(template), _) => self.substitute(template, &Map::new())?,
            ("Fn::Sub", _, Some([Value::String(template), Value::Object(names)])) => {
                self.substitute(template, names)?
            }
            _ => bail!("{function} {arguments} is not supported"),
        })
    }

    fn reference(&self, name: &str) -> Value {
        let kind = self.template.pointer(&format!("/Resources/{name}/Type"));
        if kind.is_some_and(|kind| kind == "AWS::SecretsManager::Secret") {
            return secret_arn(name).into();
        }
        match (name, self.parameters.get(name)) {
            ("AWS::NoValue", _) => Value::Null,
            ("AWS::StackName", _) => STACK.into(),
            (_, Some(value)) => value.clone(),
            _ => name.into(),
        }
    }

    fn substitute(&self, template: &str, names: &Map<String, Value>) -> Result<Value> {
        let mut done = String::new();
        let mut rest = template;
        while let Some((before, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').context("unclosed ${")?;
            let value = match names.get(name) {
                Some(value) => self.value(value)?,
                None => self.reference(name),
            };
            done.push_str(before);
            done.push_str(&text(&value).with_context(|| format!("{name} is not a string"))?);
            rest = after;
        }
        Ok((done + rest).into())
    }

    fn condition(&self, name: &str) -> Result<bool> {
        let found = self
            .template
            .get("Conditions")
            .and_then(|all| all.get(name));
        self.holds(found.with_context(|| format!("there is no condition {name}"))?)
    }

    fn holds(&self, condition: &Value) -> Result<bool> {
        let found = condition.as_object().and_then(function);
        let (name, arguments) = found.with_context(|| format!("{condition} is not a condition"))?;
        if name == "Condition" {
            return self.condition(word(arguments)?);
        }
        let list = arguments.as_array().context("a condition without a list")?;
        match (name, list.as_slice()) {
            ("Fn::Equals", [one, other]) => {
                Ok(text(&self.value(one)?) == text(&self.value(other)?))
            }
            ("Fn::Not", [one]) => Ok(!self.holds(one)?),
            ("Fn::And", all) => all
                .iter()
                .try_fold(true, |so_far, one| Ok(self.holds(one)? && so_far)),
            ("Fn::Or", all) => all
                .iter()
                .try_fold(false, |so_far, one| Ok(self.holds(one)? || so_far)),
            _ => bail!("{condition} is not supported"),
        }
    }
}

/// The ARN of the secret with this name.
pub(crate) fn secret_arn(name: &str) -> String {
    format!("arn:aws:secretsmanager:region:account:secret:{name}")
}

/// The logical name of the resource that has this ARN.
pub(super) fn resource_of(arn: &str) -> &str {
    arn.rsplit(':').next().unwrap_or(arn)
}

/// The intrinsic function's name and arguments, if the object is one.
fn function(fields: &Map<String, Value>) -> Option<(&str, &Value)> {
    let (name, arguments) = fields.iter().next().filter(|_| fields.len() == 1)?;
    let known =
        name.starts_with("Fn::") || name == "Ref" || name == "Condition" && arguments.is_string();
    known.then_some((name.as_str(), arguments))
}

fn word(value: &Value) -> Result<&str> {
    value
        .as_str()
        .with_context(|| format!("{value} is not a name"))
}

/// Converts a scalar to a string, as CloudFormation does.
pub(crate) fn text(value: &Value) -> Option<String> {
    match value {
        Value::String(text) => Some(text.clone()),
        Value::Number(number) => Some(number.to_string()),
        Value::Bool(value) => Some(value.to_string()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::template::yaml;
    use serde_json::json;

    const TEMPLATE: &str = "
Parameters: {Size: {Default: 2, AllowedValues: [2, 3]}, Vpc: {Type: Id}}
Mappings: {Sizes: {'2': {Cpu: '512'}, '3': {Cpu: '1024'}}}
Conditions:
  Large: !Equals [!Ref Size, 3]
  Small: !And [!Not [{Condition: Large}], !Or [!Equals [a, b], !Equals [a, a]]]
Resources:
  Thing:
    Properties:
      Cpu: !FindInMap [Sizes, !Ref Size, Cpu]
      Name: !Sub ['${AWS::StackName}-${Vpc}-${Other}', {Other: !GetAtt A.B}]
      List: [!If [Large, 1, !Ref AWS::NoValue], !If [Small, 2, 3]]
      Gone: !Ref AWS::NoValue
  Strange:
    Properties: {Name: !Cidr [a, b]}
";

    fn thing(given: &[(&str, &str)]) -> Result<Value> {
        let given: Vec<_> = given
            .iter()
            .map(|(a, b)| ((*a).into(), (*b).into()))
            .collect();
        Resolver::new(yaml::read(TEMPLATE)?, &given)?.properties("Thing")
    }

    #[test]
    fn intrinsic_functions_are_resolved() {
        let usual = json!({"Cpu": "512", "Name": "rehearsal-Vpc-A.B", "List": [2]});
        assert_eq!(thing(&[]).unwrap(), usual);
        let large = json!({"Cpu": "1024", "Name": "rehearsal-Vpc-A.B", "List": [1, 3]});
        assert_eq!(thing(&[("Size", "3")]).unwrap(), large);
    }

    #[test]
    fn unknown_parameters_and_values_are_rejected() {
        assert!(
            thing(&[("Size", "4")])
                .unwrap_err()
                .to_string()
                .contains("cannot be 4")
        );
        assert!(
            thing(&[("Colour", "red")])
                .unwrap_err()
                .to_string()
                .contains("no parameter Colour")
        );
        let resolver = Resolver::new(yaml::read(TEMPLATE).unwrap(), &[]).unwrap();
        assert!(resolver.properties("Nothing").is_err());
        let strange = format!("{:#}", resolver.properties("Strange").unwrap_err());
        assert!(strange.contains("Fn::Cidr"), "{strange}");
    }
}
