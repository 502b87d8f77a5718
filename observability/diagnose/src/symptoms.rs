//! Recognises common errors in a container's log, and confirms them from the pod's spec where it can. No I/O.

use serde_json::Value;

use crate::finding::{Cause, Finding};
use crate::inquiry::{items, quoted, text};
use crate::log::{line_with, paths};

/// A container, with the pod that it is part of.
#[derive(Clone, Copy)]
pub struct Member<'a> {
    pub pod: &'a Value,
    pub spec: &'a Value,
}

/// A mount of a container, with its volume.
pub struct Mount<'a> {
    pub mount: &'a Value,
    pub volume: &'a Value,
}

impl<'a> Member<'a> {
    pub fn name(self) -> &'a str {
        text(self.spec, "/name")
    }

    pub fn mounts(self) -> impl Iterator<Item = Mount<'a>> {
        items(self.spec, "/volumeMounts").iter().filter_map(move |mount| {
            Some(Mount {
                mount,
                volume: items(self.pod, "/spec/volumes").iter().find(|one| one["name"] == mount["name"])?,
            })
        })
    }

    /// The innermost mount that holds `path`.
    pub fn mount_of(self, path: &str) -> Option<Mount<'a>> {
        let holds = |mount: &Mount<'_>| {
            path.strip_prefix(mount.path()).is_some_and(|rest| rest.is_empty() || rest.starts_with('/'))
        };
        self.mounts().filter(holds).max_by_key(|mount| mount.path().len())
    }

    /// Its command and arguments.
    pub fn command(self) -> Vec<&'a str> {
        ["/command", "/args"].iter().flat_map(|list| items(self.spec, list)).filter_map(Value::as_str).collect()
    }

    /// A field of its security context, or else of the pod's.
    fn security(self, field: &str) -> &'a Value {
        Some(&self.spec["securityContext"][field])
            .filter(|own| !own.is_null())
            .unwrap_or(&self.pod["spec"]["securityContext"][field])
    }

    fn user(self) -> String {
        self.security("runAsUser").as_i64().map_or_else(|| "the image's user".to_owned(), |id| format!("user {id}"))
    }
}

impl Mount<'_> {
    pub fn path(&self) -> &str {
        text(self.mount, "/mountPath").trim_end_matches('/')
    }

    /// Whether the node writes its files from API objects.
    pub fn is_projected(&self) -> bool {
        ["configMap", "secret", "projected", "downwardAPI"].iter().any(|kind| self.volume[kind].is_object())
    }

    pub fn describe(&self) -> String {
        let source = [
            ("ConfigMap", "/configMap/name"),
            ("Secret", "/secret/secretName"),
            ("PVC", "/persistentVolumeClaim/claimName"),
        ];
        let named = source.iter().map(|(kind, at)| (*kind, text(self.volume, at))).find(|(_, name)| !name.is_empty());
        let (kind, name) = named.unwrap_or(("volume", text(self.volume, "/name")));
        format!("the {kind} {name} at {}", self.path())
    }
}

/// The cause, what the line means, and the next step.
type Meaning = Option<(Cause, String, String)>;

/// Words of a log line, and the function that interprets that line. The first that finds a meaning wins.
const SYMPTOMS: [(&[&str], fn(Member<'_>, &str) -> Meaning); 18] = [
    (&["exec format error"], |_, _| {
        known(
            Cause::Image,
            "runs a program that is built for another CPU architecture than the node's, or a script without a #! line",
            "Build the image for the node's platform. To see that: kubectl get nodes -L kubernetes.io/arch",
        )
    }),
    (&["system:serviceaccount:"], forbidden),
    (&["/var/run/secrets/kubernetes.io/serviceaccount", "in-cluster config"], without_token),
    (&["read-only file system", "erofs"], read_only),
    (&["address already in use", "address in use", "eaddrinuse"], port_taken),
    (&["lost+found"], |_, _| {
        known(
            Cause::Volume,
            "refuses a data directory that is the root of a volume, because that contains lost+found",
            "Use a subdirectory: set subPath on the mount, or for PostgreSQL PGDATA.",
        )
    }),
    (
        &[
            "has invalid permissions",
            "group or world access",
            "too open",
            "too permissive",
            "insecure permissions",
            "bad permissions",
            "bad ownership or modes",
            "accessible by owner only",
        ],
        too_open,
    ),
    (&["permission denied", "eacces", "operation not permitted", "accessdenied", "not writable"], denied),
    (&["\r: ", "\\r'", "\\r:", "^m"], |_, _| {
        known(
            Cause::Command,
            "runs a script with Windows line endings (CRLF)",
            "Convert the script to LF line endings.",
        )
    }),
    (&["is a directory", "eisdir"], directory),
    (&["no such file", "enoent", "not found", "cannot find", "can't open", "does not exist", "filenotfound"], hidden),
    (&["tcp://"], service_link),
    (&["$"], unexpanded),
    (&["outofmemoryerror", "heap out of memory", "cannot allocate memory"], |_, _| {
        known(
            Cause::OutOfMemory,
            "runs out of memory by its own limit, such as the heap size",
            "Raise the heap size, and resources.limits.memory with it.",
        )
    }),
    (&["no space left on device"], |_, line| match line.contains("shm") || line.contains("shared memory") {
        true => known(
            Cause::Volume,
            "has filled /dev/shm, which has 64 MiB",
            "Mount an emptyDir with `medium: Memory` at /dev/shm.",
        ),
        false => known(
            Cause::Volume,
            "writes to a full volume",
            "Delete data, or raise the PVC's request or the emptyDir's sizeLimit.",
        ),
    }),
    (
        &[
            "certificate signed by unknown authority",
            "certificate verify failed",
            "pkix path building",
            "self-signed certificate",
        ],
        |_, _| {
            known(
                Cause::Configuration,
                "does not trust the CA of a server that it connects to",
                "Mount that CA's certificate, and point the application to it.",
            )
        },
    ),
    (
        &[
            "environment variable",
            "env var",
            "keyerror",
            "is not set",
            "parameter not set",
            "must specify",
            "unbound variable",
        ],
        unset,
    ),
    (&["command not found", ": not found"], |_, _| {
        known(
            Cause::Command,
            "runs a command that the image does not have",
            "Correct the command, or use an image that has it.",
        )
    }),
];

/// Returns the finding about the container, if its log has a known error.
pub fn explain(member: Member<'_>, log: &str) -> Option<Finding> {
    SYMPTOMS.iter().find_map(|(words, interpret)| {
        let line = line_with(log, words)?;
        let (cause, meaning, next) = interpret(member, line)?;
        Some(Finding::broken(cause, format!("The container {} {meaning}: {}.", member.name(), quoted(line)), next))
    })
}

fn known(cause: Cause, meaning: impl Into<String>, next: impl Into<String>) -> Meaning {
    Some((cause, meaning.into(), next.into()))
}

fn forbidden(member: Member<'_>, line: &str) -> Meaning {
    let account = line.contains(" cannot ").then(|| text(member.pod, "/spec/serviceAccountName"))?;
    known(
        Cause::Refused,
        format!("lacks an RBAC permission for its service account {account}"),
        "Grant it with a Role and RoleBinding, or for all namespaces with a ClusterRole and ClusterRoleBinding. Check the \
         pod's serviceAccountName, and the name and namespace of the binding's subject.",
    )
}

fn without_token(member: Member<'_>, _: &str) -> Meaning {
    member.mount_of("/var/run/secrets/kubernetes.io/serviceaccount").is_none().then_some(())?;
    known(
        Cause::Configuration,
        "needs a service account token, and none is mounted",
        "Set automountServiceAccountToken: true in the pod or its service account.",
    )
}

fn read_only(member: Member<'_>, line: &str) -> Meaning {
    match paths(line).find_map(|path| member.mount_of(path)) {
        Some(mount) if mount.is_projected() => known(
            Cause::Volume,
            format!("writes to {}, and such volumes are always read-only", mount.describe()),
            "Copy the files to an emptyDir in an init container, or mount them at another path.",
        ),
        Some(mount) => known(
            Cause::Volume,
            format!("writes to {}, which is mounted read-only", mount.describe()),
            "Remove readOnly from the mount or the volume.",
        ),
        None if *member.security("readOnlyRootFilesystem") == true => known(
            Cause::Configuration,
            "writes outside its volumes, and has readOnlyRootFilesystem",
            "Mount an emptyDir at the directory that it writes to.",
        ),
        None => None,
    }
}

fn port_taken(member: Member<'_>, _: &str) -> Meaning {
    let all = ["/spec/containers", "/spec/initContainers"].iter().flat_map(|list| items(member.pod, list));
    let runs_beside =
        |other: &&Value| items(member.pod, "/spec/containers").contains(other) || other["restartPolicy"] == "Always";
    let others: Vec<&str> =
        all.filter(runs_beside).map(|other| text(other, "/name")).filter(|name| *name != member.name()).collect();
    match (member.pod["spec"]["hostNetwork"] == true, others.is_empty()) {
        (true, _) => known(
            Cause::HostPort,
            "has hostNetwork, and another process or pod on its node already uses the port",
            "Choose another port, or remove hostNetwork.",
        ),
        (_, false) => known(
            Cause::Port,
            format!(
                "listens on the same port as another container of the pod ({}), and they share one network namespace",
                others.join(", ")
            ),
            "Give each container its own port, or its own pod.",
        ),
        _ => known(Cause::Port, "opens the same port twice", "Check whether its command starts the server twice."),
    }
}

/// Databases and SSH refuse files that others may access, and volumes get their modes from the pod's spec.
fn too_open(member: Member<'_>, line: &str) -> Meaning {
    let is_claim =
        |mount: &Mount<'_>| ["persistentVolumeClaim", "ephemeral"].iter().any(|kind| mount.volume[kind].is_object());
    let mount = match paths(line).next() {
        Some(_) => paths(line).find_map(|path| member.mount_of(path))?,
        None => member.mounts().find(is_claim)?,
    };
    let (security, place) = (&member.pod["spec"]["securityContext"], mount.describe());
    match security["fsGroup"].as_i64() {
        Some(group) if mount.is_projected() => known(
            Cause::Volume,
            format!("refuses the mode of a file in {place}, which fsGroup {group} makes readable by the group"),
            "Copy the file to an emptyDir in an init container, and chmod it there.",
        ),
        None if mount.is_projected() => known(
            Cause::Volume,
            format!("refuses the mode of a file in {place}"),
            "Set the volume's defaultMode to 0400.",
        ),
        Some(group) if is_claim(&mount) && security["fsGroupChangePolicy"] == "OnRootMismatch" => known(
            Cause::Volume,
            format!(
                "refuses the mode of its files in {place}, which fsGroup {group} makes writable by the group whenever \
                 the volume's root is not"
            ),
            "Keep the data in a subdirectory of the volume, and restore its mode with chmod in an init container.",
        ),
        Some(group) if is_claim(&mount) => known(
            Cause::Volume,
            format!(
                "refuses the mode of its files in {place}, which fsGroup {group} makes writable by the group each time \
                 a pod starts"
            ),
            "Set securityContext.fsGroupChangePolicy: OnRootMismatch in the pod, keep the data in a subdirectory of the \
             volume, and restore its mode with chmod in an init container.",
        ),
        _ => known(
            Cause::Volume,
            format!("refuses the mode of its files in {place}"),
            "Keep the data in a subdirectory of the volume, and set its mode with chmod in an init container.",
        ),
    }
}

fn denied(member: Member<'_>, line: &str) -> Meaning {
    let (lower, user) = (line.to_lowercase(), member.user());
    if lower.contains("bind") || lower.contains("listen") {
        let next = "Listen on a port above 1023, or add the capability NET_BIND_SERVICE.";
        return known(
            Cause::Configuration,
            format!("runs as {user}, who is not root and may not open a privileged port below 1024"),
            next,
        );
    }
    let mount = paths(line).find_map(|path| member.mount_of(path));
    let dropped = !items(member.spec, "/securityContext/capabilities/drop").is_empty();
    match mount {
        Some(mount) if mount.is_projected() => known(
            Cause::Volume,
            format!(
                "runs as {user}, and the file mode in {} does not let it read or execute the file",
                mount.describe()
            ),
            "Set the volume's defaultMode, such as 0755 for a script, or the pod's fsGroup.",
        ),
        _ if lower.contains("not permitted") && (dropped || mount.is_none()) => known(
            Cause::Configuration,
            format!(
                "lacks a capability or privilege as {user}{}",
                if dropped { ", with capabilities dropped" } else { "" }
            ),
            "Add what it needs to securityContext.capabilities.add (such as CHOWN, SETUID, SETGID or NET_ADMIN), or use an image that needs no root.",
        ),
        Some(mount) => known(
            Cause::Volume,
            format!("runs as {user}, who cannot write to {}, because another user owns it", mount.describe()),
            "Set securityContext.fsGroup in the pod. For hostPath and NFS volumes, chown the directory instead.",
        ),
        None if member.security("runAsUser").as_i64().is_some_and(|id| id != 0) => known(
            Cause::Configuration,
            format!("runs as {user} (runAsUser), and the image's files are owned by another user, such as root"),
            "Mount an emptyDir where it writes, set the runAsUser that the image expects, or use an unprivileged image.",
        ),
        None => None,
    }
}

fn directory(member: Member<'_>, line: &str) -> Meaning {
    let mount = paths(line).find_map(|path| member.mount_of(path).filter(|mount| mount.path() == path))?;
    match text(mount.mount, "/subPath") {
        "" => known(
            Cause::Volume,
            format!("expects a file, and {} is mounted as a directory", mount.describe()),
            "Mount the one file with subPath.",
        ),
        key => known(
            Cause::Volume,
            format!("finds an empty directory, because {} has no key {key} for its subPath", mount.describe()),
            "Correct subPath.",
        ),
    }
}

fn hidden(member: Member<'_>, line: &str) -> Meaning {
    let mount = paths(line).find_map(|path| member.mount_of(path)).filter(|mount| mount.mount["subPath"].is_null())?;
    known(
        Cause::Volume,
        format!("needs a file that is not in {}. The mount hides the image's own files there", mount.describe()),
        "Add the file to the volume, mount single files with subPath, or use another mountPath.",
    )
}

/// A Service `redis` sets `REDIS_PORT=tcp://…`, where applications expect a number.
fn service_link(member: Member<'_>, line: &str) -> Meaning {
    let lower = line.to_lowercase();
    let is_parse_error = ["invalid", "pars", "number", "integer", "convert"].iter().any(|word| lower.contains(word));
    (is_parse_error && member.pod["spec"]["enableServiceLinks"] != false).then_some(())?;
    known(
        Cause::Configuration,
        "reads an environment variable NAME_PORT that Kubernetes injects for a Service of that name",
        "Set enableServiceLinks: false in the pod, set the variable yourself, or rename the Service.",
    )
}

fn unexpanded(member: Member<'_>, line: &str) -> Meaning {
    let values = items(member.spec, "/env").iter().map(|variable| text(variable, "/value"));
    let is_shell = member.command().contains(&"-c");
    let texts = values.chain(member.command().into_iter().filter(|_| !is_shell));
    let references = texts.flat_map(|text| text.match_indices('$').map(move |(at, _)| &text[at..]));
    let mut references = references
        .filter_map(|rest| rest.split(|one: char| !one.is_ascii_alphanumeric() && !"$(){}_".contains(one)).next());
    let reference = references.find(|reference| reference.len() > 2 && line.contains(reference))?;
    known(
        Cause::Configuration,
        format!("gets {reference} as literal text, because the variable is not expanded"),
        "Write $(NAME), and define NAME earlier in env. Only a shell expands $NAME and ${NAME}.",
    )
}

fn unset(member: Member<'_>, line: &str) -> Meaning {
    let is_variable = |word: &&str| {
        word.len() > 3
            && word.contains('_')
            && word.chars().all(|one| one.is_ascii_uppercase() || one.is_ascii_digit() || one == '_')
    };
    let name = line.split(|one: char| !one.is_ascii_alphanumeric() && one != '_').find(is_variable)?;
    items(member.spec, "/env").iter().all(|variable| variable["name"] != name).then_some(())?;
    known(
        Cause::Configuration,
        format!("needs the environment variable {name}, which is not set in its env"),
        "Set it in env, or in a ConfigMap or Secret of envFrom.",
    )
}
