# Prometheus alerts, one for each alarm in docs/runbook.md. Generated from crates/planner/src/alarms.rs: edit that file
# and run UPDATE_DOCS=1 cargo test -p entrypoint watching_docs
groups:
  - name: qdrant-on-fargate
    rules:
      - alert: QdrantNoTaskAnswers
        expr: "(group by (job) (max_over_time(entrypoint_ready[1d])) unless on (job) entrypoint_ready) or on () absent(entrypoint_ready)"
        for: 2m
        labels:
          severity: critical
          alarm: no_task_answers
        annotations:
          summary: "No task has reported metrics for two minutes."
          description: "The service is down, or its metrics are not being collected."
          action: "Check in ECS whether tasks are running, and why the last ones stopped."
          runbook: docs/runbook.md#no_task_answers
      - alert: QdrantNoTaskReady
        expr: "max by (job) (entrypoint_ready) == 0"
        for: 2m
        labels:
          severity: critical
          alarm: no_task_ready
        annotations:
          summary: "No task has been ready for two minutes."
          description: "The load balancer has no healthy target."
          action: "Find the reason on any task's status page, or run `entrypoint status`."
          runbook: docs/runbook.md#no_task_ready
      - alert: QdrantShardLost
        expr: "max by (job, name) (entrypoint_alarm{name=\"shard_lost\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: shard_lost
        annotations:
          summary: "All replicas of a shard were on permanently failed nodes."
          description: "Requests that need the shard fail until it is restored. The other shards keep serving."
          action: "Check that it is being restored. If not, run `entrypoint restore --collection NAME`, or delete the collection or its shard key."
          runbook: docs/runbook.md#shard_lost
      - alert: QdrantShardUnavailable
        expr: "max by (job, name) (entrypoint_alarm{name=\"shard_unavailable\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: shard_unavailable
        annotations:
          summary: "No reachable node has had an Active replica of a shard for two minutes."
          description: "Reads and writes on the shard fail. Its data may return when its nodes do."
          action: "Check the tasks that held a replica. Do not stop them: their disks may hold the last replica."
          runbook: docs/runbook.md#shard_unavailable
      - alert: QdrantAddressOccupied
        expr: "max by (job, name) (entrypoint_alarm{name=\"address_occupied\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: address_occupied
        annotations:
          summary: "For two minutes, a new node has had the same IP address as a dead node that held a shard's only replica."
          description: "Qdrant does not let a node join at the address of a node that still holds replicas."
          action: "Stop the new task so that its replacement gets another address, or wait for ENTRYPOINT_LOST_COPY_TIMEOUT, after which the replica is declared lost."
          runbook: docs/runbook.md#address_occupied
      - alert: QdrantQuorumLost
        expr: "max by (job, name) (entrypoint_alarm{name=\"quorum_lost\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: quorum_lost
        annotations:
          summary: "Raft cannot commit, usually for a lack of reachable nodes."
          description: "Writes fail, collections cannot be changed and no repairs run. Reads of available shards continue."
          action: "Bring the missing nodes back if you can. The verdict states when quorum recovery begins, or what blocks it."
          runbook: docs/runbook.md#quorum_lost
      - alert: QdrantQuorumRecovery
        expr: "max by (job, name) (entrypoint_alarm{name=\"quorum_recovery\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: quorum_recovery
        annotations:
          summary: "Quorum was lost, and the surviving nodes are forming a new generation with their data."
          description: "The cluster recovers within seconds. The latest changes to collections, aliases and indexes may be missing."
          action: "Check that the collections and aliases match what your applications created."
          runbook: docs/runbook.md#quorum_recovery
      - alert: QdrantQuorumRecoveryStuck
        expr: "max by (job, name) (entrypoint_alarm{name=\"quorum_recovery_stuck\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: quorum_recovery_stuck
        annotations:
          summary: "Quorum recovery has stalled: a node is waiting for a generation that has not formed."
          description: "The node keeps its data but does not serve it."
          action: "Restore access to the store and to the node named in the alarm message."
          runbook: docs/runbook.md#quorum_recovery_stuck
      - alert: QdrantClusterLost
        expr: "max by (job, name) (entrypoint_alarm{name=\"cluster_lost\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: cluster_lost
        annotations:
          summary: "All members were lost, and a new cluster is replacing them."
          description: "The last seconds of writes may be lost. If the write log is off, all writes since the latest backup are lost. If the store has neither, all data is lost."
          action: "Follow the restore on the status page, then find out what stopped all tasks at once."
          runbook: docs/runbook.md#cluster_lost
      - alert: QdrantRestoreWaits
        expr: "max by (job, name) (entrypoint_alarm{name=\"restore_waits\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: restore_waits
        annotations:
          summary: "The cluster was lost and backups exist, but the restore needs an operator."
          description: "No node is ready."
          action: "Choose a backup on the status page or with `entrypoint restore --backup ID`, unless the alarm message names a missing file."
          runbook: docs/runbook.md#restore_waits
      - alert: QdrantRestoreFails
        expr: "max by (job, name) (entrypoint_alarm{name=\"restore_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: restore_fails
        annotations:
          summary: "A restore is stuck or has failed."
          description: "During disaster recovery no node is ready. During a manual restore the collections being restored are unavailable."
          action: "Follow the instructions in the alarm message."
          runbook: docs/runbook.md#restore_fails
      - alert: QdrantDataForeign
        expr: "max by (job, name) (entrypoint_alarm{name=\"data_foreign\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: data_foreign
        annotations:
          summary: "The storage directory holds Qdrant data that this service did not write."
          description: "The node does not start Qdrant and leaves the data untouched."
          action: "Mount an empty volume, or move the data away."
          runbook: docs/runbook.md#data_foreign
      - alert: QdrantStoreForeign
        expr: "max by (job, name) (entrypoint_alarm{name=\"store_foreign\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: store_foreign
        annotations:
          summary: "The store belongs to another service, stack or cluster."
          description: "The node does not use the store for records or backups."
          action: "Deploy each stack with its own store: FileSystemId, BucketName or ENTRYPOINT_STORE."
          runbook: docs/runbook.md#store_foreign
      - alert: QdrantClustersContradict
        expr: "max by (job, name) (entrypoint_alarm{name=\"clusters_contradict\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: clusters_contradict
        annotations:
          summary: "Possible split brain: nodes disagree with each other or with the store about the cluster generation."
          description: "The node takes no action and leaves all data untouched."
          action: "Run `entrypoint rescue list`, and stop the wrong cluster's tasks."
          runbook: docs/runbook.md#clusters_contradict
      - alert: QdrantNodeUnreadable
        expr: "max by (job, name) (entrypoint_alarm{name=\"node_unreadable\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: node_unreadable
        annotations:
          summary: "A known address responds, but not with a valid node report."
          description: "New nodes wait, because a live member may be at that address."
          action: "Check whether the API key changed, or whether another service now uses the address."
          runbook: docs/runbook.md#node_unreadable
      - alert: QdrantDataFenced
        expr: "max by (job, name) (entrypoint_alarm{name=\"data_fenced\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: data_fenced
        annotations:
          summary: "This node was removed from the cluster, but its disk still holds collections."
          description: "The data is kept and Qdrant stays stopped."
          action: "Leave the task running while replicas are missing elsewhere. It quarantines its data automatically once the cluster is fully replicated."
          runbook: docs/runbook.md#data_fenced
      - alert: QdrantDataCannotRun
        expr: "max by (job, name) (entrypoint_alarm{name=\"data_cannot_run\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: data_cannot_run
        annotations:
          summary: "Qdrant cannot start or serve with the data on this disk."
          description: "The data is kept. The node restarts empty once each of its shards has an Active replica elsewhere."
          action: "Run `entrypoint rescue list`. If several tasks fail, do not replace them."
          runbook: docs/runbook.md#data_cannot_run
      - alert: QdrantFoundingFails
        expr: "max by (job, name) (entrypoint_alarm{name=\"founding_fails\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: founding_fails
        annotations:
          summary: "This node failed to bootstrap a new cluster."
          description: "Other nodes try next."
          action: "Check Qdrant's log, DNS and the store."
          runbook: docs/runbook.md#founding_fails
      - alert: QdrantNotAMember
        expr: "max by (job, name) (entrypoint_alarm{name=\"not_a_member\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: not_a_member
        annotations:
          summary: "This node has been outside a working cluster for three times ENTRYPOINT_LOSS_TIMEOUT."
          description: "The node serves no replicas and no clients, and no other alarm explains why."
          action: "Check `reason` in `entrypoint status --all`."
          runbook: docs/runbook.md#not_a_member
      - alert: QdrantQuarantineBlocks
        expr: "max by (job, name) (entrypoint_alarm{name=\"quarantine_blocks\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: quarantine_blocks
        annotations:
          summary: "The cluster is lost, and this node holds quarantined data."
          description: "No new cluster is formed, because the quarantined data may be all that is left."
          action: "Run `entrypoint rescue download TASK`, then stop the task."
          runbook: docs/runbook.md#quarantine_blocks
      - alert: QdrantDiskUnreadable
        expr: "max by (job, name) (entrypoint_alarm{name=\"disk_unreadable\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: disk_unreadable
        annotations:
          summary: "This node cannot read its own disk."
          description: "The entrypoint takes no action on this node. Qdrant keeps running."
          action: "Make sure that the task's shards have replicas elsewhere, then stop the task."
          runbook: docs/runbook.md#disk_unreadable
      - alert: QdrantDiskFull
        expr: "max by (job, name) (entrypoint_alarm{name=\"disk_full\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: disk_full
        annotations:
          summary: "Less than 512 MiB, or 2 %, of the disk is free."
          description: "Qdrant rejects writes once free space falls to 64 MiB by default, which is twice the size of its write-ahead log."
          action: "Delete points or collections, or give the task a larger disk. The alarm message says whether more tasks can help."
          runbook: docs/runbook.md#disk_full
      - alert: QdrantDiskHigh
        expr: "max by (job, name) (entrypoint_alarm{name=\"disk_high\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: disk_high
        annotations:
          summary: "Disk usage has reached 80 %. The alarm clears below 75 %."
          description: "Repairs and snapshots also need free space."
          action: "Give the task a larger disk. The alarm message says whether more tasks can help."
          runbook: docs/runbook.md#disk_high
      - alert: QdrantDiskFillsSoon
        expr: "max by (job, name) (entrypoint_alarm{name=\"disk_fills_soon\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: disk_fills_soon
        annotations:
          summary: "At the last hour's growth rate, the disk will be full within six hours."
          description: "Qdrant will reject writes."
          action: "Find out what is being written, and enlarge the disk before it fills up. The alarm message says whether more tasks can help."
          runbook: docs/runbook.md#disk_fills_soon
      - alert: QdrantMemoryHigh
        expr: "max by (job, name) (entrypoint_alarm{name=\"memory_high\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: memory_high
        annotations:
          summary: "Non-reclaimable memory, or the number of memory mappings, has reached 80 % of its limit."
          description: "At the limit, the kernel kills Qdrant or refuses to map its files."
          action: "Give the task more memory, or store vectors on disk. To reduce mappings, use fewer collections or shards. The alarm message says whether more tasks can help."
          runbook: docs/runbook.md#memory_high
      - alert: QdrantMemoryFillsSoon
        expr: "max by (job, name) (entrypoint_alarm{name=\"memory_fills_soon\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: memory_fills_soon
        annotations:
          summary: "At the last hour's growth rate, memory will run out within six hours."
          description: "The kernel will kill Qdrant."
          action: "Give the task more memory. The alarm message says whether more tasks can help."
          runbook: docs/runbook.md#memory_fills_soon
      - alert: QdrantOutOfMemory
        expr: "max by (job, name) (entrypoint_alarm{name=\"out_of_memory\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: out_of_memory
        annotations:
          summary: "The OOM killer terminated a process in this task in the last ten minutes."
          description: "Qdrant restarts and reloads its data. Its replicas are unavailable until then."
          action: "Give the task more memory."
          runbook: docs/runbook.md#out_of_memory
      - alert: QdrantKeyRefused
        expr: "max by (job, name) (entrypoint_alarm{name=\"key_refused\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: key_refused
        annotations:
          summary: "This node's Qdrant rejects the entrypoint's API key."
          description: "The node is not ready and cannot be repaired."
          action: "Run `entrypoint check-config` and give Qdrant and the entrypoint the same key. If only the new nodes of a rolling update raise this alarm, the TLS setting was changed (docs/configuration.md)."
          runbook: docs/runbook.md#key_refused
      - alert: QdrantQdrantRestarts
        expr: "max by (job, name) (entrypoint_alarm{name=\"qdrant_restarts\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: qdrant_restarts
        annotations:
          summary: "Qdrant is in a crash loop: it has exited five times in a row."
          description: "This node's replicas are unavailable."
          action: "The `qdrant.exited` log event shows how it exited, and Qdrant's own log shows why."
          runbook: docs/runbook.md#qdrant_restarts
      - alert: QdrantNodeSilent
        expr: "max by (job, name) (entrypoint_alarm{name=\"node_silent\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: node_silent
        annotations:
          summary: "A node is unreachable, or its Qdrant is not serving."
          description: "Its replicas are unavailable until it returns or is replaced. No data is lost while each shard has another replica."
          action: "No action is needed: the node is replaced and its replicas are rebuilt. Check its task if the alarm lasts several minutes."
          runbook: docs/runbook.md#node_silent
      - alert: QdrantCopiesMissing
        expr: "max by (job, name) (entrypoint_alarm{name=\"copies_missing\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: copies_missing
        annotations:
          summary: "A shard has fewer reachable Active replicas than its replication factor."
          description: "Reads and writes continue, but another failure may cause an outage or data loss."
          action: "No action is needed while a repair is in progress. `entrypoint plan` shows what the repair is waiting for."
          runbook: docs/runbook.md#copies_missing
      - alert: QdrantCopiesDiverged
        expr: "max by (job, name) (entrypoint_alarm{name=\"copies_diverged\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: copies_diverged
        annotations:
          summary: "The Active replicas of a shard differ in their logical clocks or points."
          description: "Reads return different results depending on the node."
          action: "No action is needed while the repair is in progress. If the alarm message lists points without a majority, write them again or choose their values with `entrypoint saved-points`."
          runbook: docs/runbook.md#copies_diverged
      - alert: QdrantRepairBlind
        expr: "max by (job, name) (entrypoint_alarm{name=\"repair_blind\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: repair_blind
        annotations:
          summary: "The leader has been unable to read the cluster state for two minutes."
          description: "No repairs run and no node can join."
          action: "Run `entrypoint plan` to see what cannot be read."
          runbook: docs/runbook.md#repair_blind
      - alert: QdrantRepairFails
        expr: "max by (job, name) (entrypoint_alarm{name=\"repair_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: repair_fails
        annotations:
          summary: "Qdrant has rejected the same repair six times in a row."
          description: "Missing replicas are not replaced."
          action: "The `heal.failed` log events contain Qdrant's response."
          runbook: docs/runbook.md#repair_fails
      - alert: QdrantRepairStuck
        expr: "max by (job, name) (entrypoint_alarm{name=\"repair_stuck\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: repair_stuck
        annotations:
          summary: "A replica fits on no node, or a repair has been blocked for twice ENTRYPOINT_LOST_COPY_TIMEOUT."
          description: "Missing replicas are not replaced, or a deployment is stalled."
          action: "Run `entrypoint plan` to see what the repair is waiting for."
          runbook: docs/runbook.md#repair_stuck
      - alert: QdrantBackupOverdue
        expr: "max by (job, name) (entrypoint_alarm{name=\"backup_overdue\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: backup_overdue
        annotations:
          summary: "The latest restore point is 15 minutes old, or the latest complete backup is older than two intervals plus ten minutes."
          description: "If the cluster is lost now, all writes since that state are lost."
          action: "Check the status page to see what blocks the backup."
          runbook: docs/runbook.md#backup_overdue
      - alert: QdrantBackupsNeedAttention
        expr: "max by (job, name) (entrypoint_alarm{name=\"backups_need_attention\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: backups_need_attention
        annotations:
          summary: "Backups are degraded, or a recovery lost data."
          description: "The alarm message states what is at risk."
          action: "Follow the instructions in the alarm message."
          runbook: docs/runbook.md#backups_need_attention
      - alert: QdrantVerificationFails
        expr: "max by (job, name) (entrypoint_alarm{name=\"verification_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: verification_fails
        annotations:
          summary: "The most recently verified backup or an object of the write log is corrupt, or replaying the log on an earlier backup gives a different result."
          description: "The corrupt collections are not restored from that backup. Older backups remain usable. A replay ends at a corrupt object unless another replica's log covers it."
          action: "Check the store. The next backup writes all data again."
          runbook: docs/runbook.md#verification_fails
      - alert: QdrantStoreFails
        expr: "max by (job, name) (entrypoint_alarm{name=\"store_fails\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: store_fails
        annotations:
          summary: "The store cannot be read or written."
          description: "The cluster keeps running, but backups and the write log stop, and no new cluster can be formed."
          action: "Check the file system or bucket: mount target, permissions and free space."
          runbook: docs/runbook.md#store_fails
      - alert: QdrantStoreUnrecorded
        expr: "max by (job, name) (entrypoint_alarm{name=\"store_unrecorded\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: store_unrecorded
        annotations:
          summary: "The store was wiped while the cluster was running and now holds a conflicting generation record."
          description: "After a total loss, this cluster could not be distinguished from another one."
          action: "Move `generations` out of the store, on EFS with `deploy/run_in_store.py`. The nodes recreate their records."
          runbook: docs/runbook.md#store_unrecorded
      - alert: QdrantCanaryFails
        expr: "max by (job, name) (entrypoint_alarm{name=\"canary_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: canary_fails
        annotations:
          summary: "The canary check (create, write, read, search, delete) has failed twice in a row."
          description: "Clients probably see the same errors."
          action: "Run `entrypoint canary` to see which step fails on which node."
          runbook: docs/runbook.md#canary_fails
      - alert: QdrantNotProtected
        expr: "max by (job, name) (entrypoint_alarm{name=\"not_protected\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: not_protected
        annotations:
          summary: "This task holds data, but ECS has not confirmed its scale-in protection."
          description: "During a deployment, ECS may stop this task before its replicas have moved."
          action: "Allow ecs:UpdateTaskProtection in the task role, and make sure that the task can reach the ECS API."
          runbook: docs/runbook.md#not_protected
      - alert: QdrantNoTaskWanted
        expr: "max by (job, name) (entrypoint_alarm{name=\"no_task_wanted\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: no_task_wanted
        annotations:
          summary: "The desired count of the ECS service is zero."
          description: "The data is deleted when the tasks stop. Backups are kept."
          action: "If this is unintended, raise the desired count immediately."
          runbook: docs/runbook.md#no_task_wanted
      - alert: QdrantJobStalled
        expr: "max by (job, name) (entrypoint_alarm{name=\"job_stalled\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: job_stalled
        annotations:
          summary: "A background job of the leader has crashed, or its work has been due for 30 minutes without progress."
          description: "The work that the alarm message names is not being done: a backup, verification, pruning, canary run or comparison of replicas."
          action: "Fix the cause that the alarm message gives. If the job hangs or has crashed, replace the leader's task."
          runbook: docs/runbook.md#job_stalled
      - alert: QdrantUpdateTooSlow
        expr: "max by (job, name) (entrypoint_alarm{name=\"update_too_slow\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: update_too_slow
        annotations:
          summary: "At the disk rate of these tasks, a rolling update would take 80 % of CloudFormation's three hours or more."
          description: "An update that takes longer is rolled back, and the rollback takes as long."
          action: "Choose a larger `Size` now, while the update to it still ends in time."
          runbook: docs/runbook.md#update_too_slow
      - alert: QdrantOptimizerFails
        expr: "max by (job, name) (entrypoint_alarm{name=\"optimizer_fails\"}) == 1"
        for: 0m
        labels:
          severity: warning
          alarm: optimizer_fails
        annotations:
          summary: "A collection is red on this node, or its optimization does not end."
          description: "New points are not indexed, so searches get slower. With `prevent_unoptimized`, clients do not see them."
          action: "Remove the cause that the alarm message gives, then restart the collection's optimizers."
          runbook: docs/runbook.md#optimizer_fails
