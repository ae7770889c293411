//! What CloudFormation does with a template's resources when its stack is updated or deleted.
//!
//! Based on the User Guide (aws-attribute-dependson, aws-attribute-deletionpolicy, dynamic-references-secretsmanager)
//! and ECS's `DeleteService`: a service counts as deleted as soon as its tasks are stopping.

use std::collections::BTreeSet;

use anyhow::{Context, Result};
use serde_json::Value;

use super::resolve::{Resolver, resource_of, text};
use super::{at, list, number, string, yaml};

const CLUSTER: &str = include_str!("../../../../deploy/cluster-full.yaml");
/// Name prefixes of the resources that tasks need during shutdown, to write a final backup or to report its failure.
const NEEDED_WHILE_STOPPING: [&str; 6] = [
    "AccessPoint",
    "MountTarget",
    "TaskRole",
    "FinalBackups",
    "NoFinalBackup",
    "FailedBackup",
];
/// Resources that must outlive the stack: without them a new stack has no data, rejects its clients' API key, or has
/// no logs to explain a loss.
const NEEDED_AFTERWARDS: [&str; 5] = ["FileSystem", "Bucket", "CopyVault", "ApiKey", "Logs"];

/// A template with the values of its parameters.
#[derive(Debug, Clone)]
pub(crate) struct Stack(pub(super) Resolver);

/// The source of a secret environment variable.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Secret {
    /// The name by which the task definition refers to the secret.
    pub name: String,
    /// The ARN of the secret that a user maintains.
    pub origin: String,
    /// Whether tasks read a copy of the user's secret, which only a stack update refreshes.
    pub copied: bool,
}

/// The connectivity and resources that tasks lose while they are stopping because their stack is being deleted.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Deletion {
    /// Ports on which tasks can no longer connect to each other.
    pub closed_ports: BTreeSet<u64>,
    /// Other resources that are deleted while they are needed.
    pub too_early: Vec<String>,
}

impl Stack {
    /// The stack of `deploy/cluster-full.yaml` with its default parameters.
    ///
    /// # Errors
    /// When `deploy/cluster-full.yaml` is invalid.
    pub(crate) fn default_cluster() -> Result<Self> {
        Ok(Self(Resolver::new(yaml::read(CLUSTER)?, &[])?))
    }

    /// The stack after an update of these parameters.
    ///
    /// # Errors
    /// When a parameter is unknown or its value is not allowed.
    pub(crate) fn updated(&self, parameters: &[(&str, &str)]) -> Result<Self> {
        let mut resolver = self.0.clone();
        for (name, value) in parameters {
            resolver.set(name, value)?;
        }
        Ok(Self(resolver))
    }

    /// The secret that supplies this environment variable of the container, if any.
    ///
    /// # Errors
    /// When the task definition cannot be resolved.
    pub(crate) fn secret(&self, variable: &str) -> Result<Option<Secret>> {
        let task = self.0.properties("TaskDefinition")?;
        let mut secrets = list(&task, "/ContainerDefinitions/0/Secrets");
        let Some(secret) = secrets.find(|one| one.get("Name").is_some_and(|name| name == variable))
        else {
            return Ok(None);
        };
        let arn = string(secret, "/ValueFrom")?;
        let properties = self.0.properties(resource_of(&arn))?;
        let field = |name| properties.get(name).and_then(text);
        let source = field("SecretString").and_then(|value| {
            let reference = value.strip_prefix("{{resolve:secretsmanager:")?;
            Some(reference.strip_suffix("}}")?.to_owned())
        });
        Ok(Some(Secret {
            name: field("Name").unwrap_or_else(|| arn.clone()),
            copied: source.is_some(),
            origin: source.unwrap_or(arn),
        }))
    }

    /// Simulates deleting the stack in the worst order that the dependencies allow.
    ///
    /// # Errors
    /// When a resource cannot be resolved.
    pub(crate) fn deletion(&self) -> Result<Deletion> {
        let service = self.0.properties("Service")?;
        let network = at(&service, "/NetworkConfiguration/AwsvpcConfiguration")?;
        // EC2 refuses to delete a security group while it is attached to a task's network interface.
        let groups: Vec<String> = list(network, "/SecurityGroups").filter_map(text).collect();
        let (mut held, mut next) = (BTreeSet::new(), groups.clone());
        while let Some(name) = next.pop() {
            if held.insert(name.clone()) {
                next.extend(self.0.dependencies(&name)?);
            }
        }
        let mut deletion = Deletion::default();
        for (name, resource) in self.0.resources()? {
            let policy = resource.get("DeletionPolicy").and_then(Value::as_str);
            if policy.is_some_and(|policy| policy.starts_with("Retain")) {
                continue;
            }
            let early = !held.contains(name);
            let needed = |prefix: &&str| name.starts_with(prefix);
            if NEEDED_AFTERWARDS.contains(&name)
                || early && NEEDED_WHILE_STOPPING.iter().any(needed)
            {
                deletion.too_early.push(name.to_owned());
            }
            if early && string(resource, "/Type")? == "AWS::EC2::SecurityGroupIngress" {
                let rule = self.0.properties(name)?;
                let source = rule.get("SourceSecurityGroupId").and_then(text);
                if source.is_some_and(|source| groups.contains(&source)) {
                    let port = |path| number(&rule, path).with_context(|| format!("read {name}"));
                    deletion
                        .closed_ports
                        .extend(port("/FromPort")?..=port("/ToPort")?);
                }
            }
        }
        Ok(deletion)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn stack(template: &str) -> Stack {
        Stack(Resolver::new(yaml::read(template).unwrap(), &[]).unwrap())
    }

    #[test]
    fn a_deletion_leaves_stopping_tasks_all_that_they_need() {
        let on_efs = Stack::default_cluster().unwrap();
        let on_s3 = on_efs.updated(&[("Store", "s3")]).unwrap();
        let single = stack(include_str!("../../../../deploy/single.yaml"));
        for stack in [on_efs, on_s3, single] {
            assert_eq!(stack.deletion().unwrap(), Deletion::default());
        }
    }

    #[test]
    fn what_only_the_service_depends_on_is_deleted_while_its_tasks_stop() {
        let template = "
Resources:
  Service:
    Type: AWS::ECS::Service
    DependsOn: [Rule, MountTargetA]
    Properties: {NetworkConfiguration: {AwsvpcConfiguration: {SecurityGroups: [!Ref Group]}}}
  Group: {Type: AWS::EC2::SecurityGroup, Metadata: {After: !Sub '${MountTargetB.Id}'}}
  Rule:
    Type: AWS::EC2::SecurityGroupIngress
    Properties: {SourceSecurityGroupId: !Ref Group, FromPort: 6335, ToPort: 6336}
  MountTargetA: {Type: AWS::EFS::MountTarget}
  MountTargetB: {Type: AWS::EFS::MountTarget}
  ApiKey: {Type: AWS::SecretsManager::Secret, DeletionPolicy: Delete}
  Logs: {Type: AWS::Logs::LogGroup, DeletionPolicy: Retain}
";
        let mut deletion = stack(template).deletion().unwrap();
        deletion.too_early.sort();
        assert_eq!(deletion.closed_ports, [6335, 6336].into());
        assert_eq!(deletion.too_early, ["ApiKey", "MountTargetA"]);
    }
}
