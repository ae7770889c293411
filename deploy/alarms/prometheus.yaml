# Alerts for Prometheus, one for each alarm of docs/runbook.md. Made from the list in the code: change it there
# (planner/src/alarms.rs) and run UPDATE_DOCS=1 cargo test -p entrypoint --test watching_docs
groups:
  - name: qdrant-on-fargate
    rules:
      - alert: QdrantNoTaskAnswers
        expr: "absent(entrypoint_ready)"
        for: 2m
        labels:
          severity: critical
          alarm: no_task_answers
        annotations:
          summary: "No task of the service has told a figure for two minutes."
          description: "Nothing serves, or nobody hears the tasks."
          action: "Look at the service in ECS: do tasks run, and why did the last ones end?"
      - alert: QdrantNoTaskReady
        expr: "max(entrypoint_ready) == 0"
        for: 2m
        labels:
          severity: critical
          alarm: no_task_ready
        annotations:
          summary: "For two minutes no task of the service has been ready."
          description: "The load balancer has nobody to send clients to."
          action: "Open the page of any task, or `entrypoint status`: the reason stands there."
      - alert: QdrantShardLost
        expr: "max by (name) (entrypoint_alarm{name=\"shard_lost\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: shard_lost
        annotations:
          summary: "Every copy of a shard was on nodes that are dead for good; the loss is on record."
          description: "The points of this shard are gone from the cluster."
          action: "Restore the collection from a backup, or delete the collection or its shard key."
      - alert: QdrantShardUnavailable
        expr: "max by (name) (entrypoint_alarm{name=\"shard_unavailable\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: shard_unavailable
        annotations:
          summary: "For two minutes no node that answers has had an Active copy of a shard."
          description: "Reads and writes of this shard fail. Its data may come back with its nodes."
          action: "Look at the tasks that held a copy. Do not end them: their disks may hold the last one."
      - alert: QdrantAddressOccupied
        expr: "max by (name) (entrypoint_alarm{name=\"address_occupied\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: address_occupied
        annotations:
          summary: "For two minutes a dead node with the only copy of a shard has been waited for, and another task has its address."
          description: "Qdrant lets nobody in at the address of a node that holds something."
          action: "End that task, so that the next one gets another address; or wait for ENTRYPOINT_LOST_COPY_TIMEOUT, after which that copy is given up."
      - alert: QdrantQuorumLost
        expr: "max by (name) (entrypoint_alarm{name=\"quorum_lost\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: quorum_lost
        annotations:
          summary: "Nothing commits: fewer than a majority of the voters answer."
          description: "Reads of live shards go on. Collections cannot be changed and nothing is repaired."
          action: "Read the end of the alarm's text: it says whether the survivors go on by themselves and what is in the way."
      - alert: QdrantQuorumRecovery
        expr: "max by (name) (entrypoint_alarm{name=\"quorum_recovery\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: quorum_recovery
        annotations:
          summary: "The survivors of a lost majority begin a new generation with their data."
          description: "The cluster comes back within seconds. The last changes to collections, aliases and indexes may be missing."
          action: "Compare collections and aliases with what your applications created."
      - alert: QdrantQuorumRecoveryStuck
        expr: "max by (name) (entrypoint_alarm{name=\"quorum_recovery_stuck\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: quorum_recovery_stuck
        annotations:
          summary: "A task has left its generation, or waits to, for a new one that was not formed."
          description: "The data is kept and not served."
          action: "Bring back the store and the task that the text names."
      - alert: QdrantClusterLost
        expr: "max by (name) (entrypoint_alarm{name=\"cluster_lost\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: cluster_lost
        annotations:
          summary: "All members were lost and a new cluster takes their place."
          description: "What was written after the newest backup is lost; without a backup, everything."
          action: "Watch the restore on the page. Then find out what ended all tasks at once."
      - alert: QdrantRestoreWaits
        expr: "max by (name) (entrypoint_alarm{name=\"restore_waits\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: restore_waits
        annotations:
          summary: "Everything was lost, backups exist, and nothing is restored without a person."
          description: "No task is ready."
          action: "Read why in the text. Set ENTRYPOINT_RESTORE=auto, or put `identity.json` back into the store."
      - alert: QdrantRestoreFails
        expr: "max by (name) (entrypoint_alarm{name=\"restore_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: restore_fails
        annotations:
          summary: "A restore does not go on."
          description: "A restore of everything keeps all tasks unready; one by hand keeps its collections out."
          action: "Do what the text says: choose another backup, or accept the loss."
      - alert: QdrantDataForeign
        expr: "max by (name) (entrypoint_alarm{name=\"data_foreign\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: data_foreign
        annotations:
          summary: "The storage directory holds Qdrant data that no cluster of this service wrote."
          description: "The task does not start Qdrant, and touches nothing."
          action: "Mount an empty volume, or move the data away."
      - alert: QdrantStoreForeign
        expr: "max by (name) (entrypoint_alarm{name=\"store_foreign\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: store_foreign
        annotations:
          summary: "The store belongs to another service, another stack, or another cluster."
          description: "Nothing is read from it or written into it."
          action: "Give every service a store of its own with ENTRYPOINT_STORE."
      - alert: QdrantClustersContradict
        expr: "max by (name) (entrypoint_alarm{name=\"clusters_contradict\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: clusters_contradict
        annotations:
          summary: "Nodes, or nodes and the store, name generations that do not follow from each other."
          description: "Nothing is decided and no data is touched."
          action: "Find out which cluster is the right one, and stop the other."
      - alert: QdrantNodeUnreadable
        expr: "max by (name) (entrypoint_alarm{name=\"node_unreadable\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: node_unreadable
        annotations:
          summary: "Something answers at a known address and cannot be read."
          description: "New tasks wait, because it may be a living member."
          action: "Was the API key changed, or does the address belong to something else now?"
      - alert: QdrantDataFenced
        expr: "max by (name) (entrypoint_alarm{name=\"data_fenced\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: data_fenced
        annotations:
          summary: "The cluster goes on without this node, whose disk still holds collections."
          description: "The data is kept and Qdrant stays stopped."
          action: "Nothing while copies are missing elsewhere: the task quarantines its data by itself once the cluster is complete."
      - alert: QdrantDataCannotRun
        expr: "max by (name) (entrypoint_alarm{name=\"data_cannot_run\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: data_cannot_run
        annotations:
          summary: "Qdrant cannot run or does not serve with the data on this disk."
          description: "The data is kept. The task starts empty once every copy has another Active one elsewhere."
          action: "Look at Qdrant's log. If all tasks say so, roll the image back or give more memory."
      - alert: QdrantFoundingFails
        expr: "max by (name) (entrypoint_alarm{name=\"founding_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: founding_fails
        annotations:
          summary: "A new cluster could not be formed by this task."
          description: "Other tasks try."
          action: "Look at Qdrant's log, DNS and the store."
      - alert: QdrantNotAMember
        expr: "max by (name) (entrypoint_alarm{name=\"not_a_member\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: not_a_member
        annotations:
          summary: "For three loss time-outs this task has not belonged to a working cluster, and no other alarm says why."
          description: "It holds no copy and serves nobody."
          action: "Read `reason` in `entrypoint status`."
      - alert: QdrantQuarantineBlocks
        expr: "max by (name) (entrypoint_alarm{name=\"quarantine_blocks\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: quarantine_blocks
        annotations:
          summary: "The cluster is lost, and this task keeps quarantined data."
          description: "No new cluster is formed while that data could be the last there is."
          action: "Save `.entrypoint/aside/` from its disk, or end the task."
      - alert: QdrantDiskUnreadable
        expr: "max by (name) (entrypoint_alarm{name=\"disk_unreadable\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: disk_unreadable
        annotations:
          summary: "This task cannot read its own disk."
          description: "Nothing is decided or changed there; Qdrant goes on."
          action: "Let its copies exist elsewhere before you end the task."
      - alert: QdrantDiskFull
        expr: "max by (name) (entrypoint_alarm{name=\"disk_full\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: disk_full
        annotations:
          summary: "Less than 512 MiB, or 2 %, of the disk is free."
          description: "Qdrant refuses writes when twice the size of its write-ahead log is left (64 MiB by default)."
          action: "Delete points or collections, add tasks, or give the task a larger disk."
      - alert: QdrantDiskHigh
        expr: "max by (name) (entrypoint_alarm{name=\"disk_high\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: disk_high
        annotations:
          summary: "The disk is filled to 80 % (until it is below 75 % again)."
          description: "Repairs and snapshots need room as well."
          action: "Give the task definition a larger disk, or add tasks."
      - alert: QdrantDiskFillsSoon
        expr: "max by (name) (entrypoint_alarm{name=\"disk_fills_soon\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: disk_fills_soon
        annotations:
          summary: "At the pace of the last hour the disk is full within six hours."
          description: "Writes will be refused."
          action: "See what is written; give a larger disk, or add tasks, before it is full."
      - alert: QdrantMemoryHigh
        expr: "max by (name) (entrypoint_alarm{name=\"memory_high\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: memory_high
        annotations:
          summary: "Memory that cannot be given back, or the number of memory mappings, is at 80 % of its limit."
          description: "At the limit the kernel ends Qdrant, or refuses to map its files."
          action: "Give the task more memory, add tasks, or keep vectors on disk. For mappings use fewer collections or shards."
      - alert: QdrantMemoryFillsSoon
        expr: "max by (name) (entrypoint_alarm{name=\"memory_fills_soon\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: memory_fills_soon
        annotations:
          summary: "At the pace of the last hour the memory limit is reached within six hours."
          description: "The kernel will end Qdrant."
          action: "Give the task more memory, or add tasks."
      - alert: QdrantOutOfMemory
        expr: "max by (name) (entrypoint_alarm{name=\"out_of_memory\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: out_of_memory
        annotations:
          summary: "In the last ten minutes the kernel ended a process of this task for lack of memory."
          description: "Qdrant starts again and loads its data; meanwhile its copies are missing."
          action: "Give the task more memory."
      - alert: QdrantKeyRefused
        expr: "max by (name) (entrypoint_alarm{name=\"key_refused\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: key_refused
        annotations:
          summary: "This task's own Qdrant refuses the API key that the entrypoint has."
          description: "The task is not ready and cannot be repaired."
          action: "`entrypoint check-config` prints what is read: give both the same key. If only new tasks say so in a rollout, TLS was switched (docs/configuration.md)."
      - alert: QdrantQdrantRestarts
        expr: "max by (name) (entrypoint_alarm{name=\"qdrant_restarts\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: qdrant_restarts
        annotations:
          summary: "Qdrant has ended five times without a calm run between."
          description: "This node's copies are not served."
          action: "`qdrant.exited` in the log says how it ended; Qdrant's own log says why."
      - alert: QdrantNodeSilent
        expr: "max by (name) (entrypoint_alarm{name=\"node_silent\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: node_silent
        annotations:
          summary: "A node of the cluster is unreachable, or its Qdrant does not serve."
          description: "Its copies are missing until it is back or replaced. Nothing is lost while each shard has another copy."
          action: "Nothing: it is replaced and its copies are made anew. Look at its task if this lasts for minutes."
      - alert: QdrantCopiesMissing
        expr: "max by (name) (entrypoint_alarm{name=\"copies_missing\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: copies_missing
        annotations:
          summary: "A shard has fewer Active copies on nodes that answer than it should have."
          description: "Reads and writes go on. The next failure may hurt."
          action: "Nothing while a repair is under way; the page says what it waits for."
      - alert: QdrantCopiesDiverged
        expr: "max by (name) (entrypoint_alarm{name=\"copies_diverged\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: copies_diverged
        annotations:
          summary: "The Active replicas of a shard differ in their clocks or points."
          description: "Reads give different answers, depending on the node."
          action: "Nothing while it is repaired. If the text names points without a majority, write or delete them again (docs/runbook.md)."
      - alert: QdrantRepairBlind
        expr: "max by (name) (entrypoint_alarm{name=\"repair_blind\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: repair_blind
        annotations:
          summary: "For two minutes the controller has not been able to look at the cluster."
          description: "Nothing is repaired and no task joins."
          action: "`entrypoint plan` on the task that leads says what cannot be read."
      - alert: QdrantRepairFails
        expr: "max by (name) (entrypoint_alarm{name=\"repair_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: repair_fails
        annotations:
          summary: "Qdrant has refused the same repair six times in a row."
          description: "Copies stay missing."
          action: "The lines `heal.failed` in the log say what Qdrant answered."
      - alert: QdrantRepairStuck
        expr: "max by (name) (entrypoint_alarm{name=\"repair_stuck\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: repair_stuck
        annotations:
          summary: "A repair has waited for twice ENTRYPOINT_LOST_COPY_TIMEOUT (a transfer: four times)."
          description: "Copies stay missing, or a deployment does not go on."
          action: "`entrypoint plan` on the task that leads says what it waits for."
      - alert: QdrantBackupOverdue
        expr: "max by (name) (entrypoint_alarm{name=\"backup_overdue\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: backup_overdue
        annotations:
          summary: "The newest complete backup is older than two intervals and ten minutes."
          description: "A total loss now costs everything written since."
          action: "The page and `backups` in `entrypoint status` of the task that leads say what they wait for."
      - alert: QdrantBackupsNeedAttention
        expr: "max by (name) (entrypoint_alarm{name=\"backups_need_attention\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: backups_need_attention
        annotations:
          summary: "Backups cannot be made, or not as they should be."
          description: "The text says what is at risk."
          action: "Do what the text says."
      - alert: QdrantVerificationFails
        expr: "max by (name) (entrypoint_alarm{name=\"verification_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: verification_fails
        annotations:
          summary: "The newest backup that was verified is bad."
          description: "That backup does not count; older ones do."
          action: "Look at the store. The next backup is a new copy of everything."
      - alert: QdrantStoreFails
        expr: "max by (name) (entrypoint_alarm{name=\"store_fails\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: store_fails
        annotations:
          summary: "The store cannot be read or written."
          description: "The cluster goes on. No backup is made and no new cluster can be formed."
          action: "Look at the file system or the bucket: mount target, permissions, room."
      - alert: QdrantStoreUnrecorded
        expr: "max by (name) (entrypoint_alarm{name=\"store_unrecorded\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: store_unrecorded
        annotations:
          summary: "The store was emptied under a living cluster and another record stands in its place."
          description: "After a total loss the cluster could not be told from another."
          action: "Remove the store's `generations` directory: the members write theirs again."
      - alert: QdrantCanaryFails
        expr: "max by (name) (entrypoint_alarm{name=\"canary_fails\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: canary_fails
        annotations:
          summary: "The canary could not create, write, read, search or delete on every node, twice in a row."
          description: "Clients probably see the same."
          action: "`entrypoint canary` says which step fails, and on which node."
      - alert: QdrantNotProtected
        expr: "max by (name) (entrypoint_alarm{name=\"not_protected\"}) == 1"
        for: 2m
        labels:
          severity: warning
          alarm: not_protected
        annotations:
          summary: "ECS does not confirm that it will not stop this task, which holds data."
          description: "Deployments are paced by readiness alone."
          action: "Allow ecs:UpdateTaskProtection in the task role, and a way to the API of ECS."
      - alert: QdrantNoTaskWanted
        expr: "max by (name) (entrypoint_alarm{name=\"no_task_wanted\"}) == 1"
        for: 0m
        labels:
          severity: critical
          alarm: no_task_wanted
        annotations:
          summary: "ECS wants no task of this service any more."
          description: "The data ends with the tasks; backups stay."
          action: "If that is not intended, raise the desired count now."
