/** Collects the findings and the components of all partitions. A partition that does not respond is itself reported. */
import type { DatabaseHandle } from '../../databases/contract.ts'
import { shardsOf } from '../../app/partitioning.ts'
import type { AttentionResult } from '../../std/attention-contract.ts'
import { partitionFindings, partitionsLabel } from '../../operate/doctor/cluster-diagnostics.ts'
import { componentKinds, componentOperations, notOpenMessage, unreadGroup } from '../../operate/attention/component-attention.ts'
import type { Operations } from '../../link/contract.ts'
import { type Finding, finding } from '../../link/doctor-report-contract.ts'
import type { PartitionView } from '../../link/partition-contract.ts'
import { databasesOperation } from '../../operate/doctor/database-probes.ts'
import { resultOf } from '../../std/attention-sources.ts'
import { errorMessage } from '../../std/errors/thrown-values.ts'
import { change, type Owners } from './owners.ts'

/** The limit applies to each check and level. */
const findingsMax = 5
/** This timeout is longer than the read of one component, and shorter than the caller's timeout. */
const componentsMsMax = 2_750

export function findingOperations(owners: Owners, databases: readonly DatabaseHandle[], views: () => readonly PartitionView[]) {
  const shardProbes = shardsOf(databases)?.map((shard) => databasesOperation([shard]))
  const unknownFinding = (error: unknown): Finding =>
    finding(
      'troubles',
      'unknown',
      `${errorMessage(error)} Its keys and dead letters were not checked.`,
      'Remove the cause, then run the check again.',
    )
  return {
    async troubles() {
      const silent: Finding[] = []
      const noteSilent = (error: unknown): Finding[] => {
        silent.push(unknownFinding(error))
        return []
      }
      const found = mergeFindings(
        await Promise.all(owners.askEach((owner) => owner.troubles()).map((request) => request.catch(noteSilent))),
      )
      return [...partitionFindings(views()), ...silent.slice(0, findingsMax), ...found]
    },
    databases:
      shardProbes === undefined
        ? databasesOperation(databases)
        : async () => mergeFindings(await Promise.all(shardProbes.map((probe) => probe()))),
    ...componentOperations({
      process: 'owner',
      operations: {
        async componentAttention(limit, visited) {
          const requests = owners.askEach((owner) => owner.componentAttention(limit, visited), { timeoutMs: componentsMsMax })
          const unread = (error: unknown) =>
            componentKinds.map((kind) => unreadGroup(kind, `${errorMessage(error)} Its queues, transactions and sagas were not checked.`))
          return (await Promise.all(requests.map((request) => request.catch(unread)))).flat()
        },
        // Several partitions may have the same place open, so they are asked in turn, until one has acted on the item.
        async actOnComponents(request) {
          const results = new Map<string, AttentionResult>()
          let failure = notOpenMessage
          const remaining = (): string[] => request.refs.filter((ref) => !results.has(ref))
          for (let index = 0; index < owners.count && remaining().length > 0; index++)
            try {
              const acted = await owners.ask(index, (owner) => owner.actOnComponents({ ...request, refs: remaining() }), change)
              for (const result of acted) if (result.message !== notOpenMessage) results.set(result.ref, result)
            } catch (error) {
              failure = errorMessage(error)
            }
          return request.refs.map((ref) => results.get(ref) ?? resultOf(ref, 'failed', failure))
        },
      },
    }),
  } satisfies Partial<Operations>
}

/** Reports equal findings once, and names their partitions unless all have passed. `lists` has one entry per partition. */
function mergeFindings(lists: readonly (readonly Finding[])[]): Finding[] {
  const all = lists.flatMap((findings, partition) => findings.map((each) => ({ each, partition })))
  return [...Map.groupBy(all, ({ each }) => `${each.check} ${each.level}`).values()].flatMap((ofCheck) => {
    const groups = [...Map.groupBy(ofCheck, ({ each }) => each.found).values()]
    const omitted = new Set(groups.slice(findingsMax).flatMap((same) => same.map(({ partition }) => partition)))
    const merged = groups.slice(0, findingsMax).map((same): Finding => {
      const [{ each }] = same
      const partitions = same.map(({ partition }) => partition)
      const label = `${partitionsLabel(partitions)}${partitions.length === 1 ? '' : ', each'}`
      const found = each.level === 'ok' && partitions.length === lists.length ? each.found : `${label}: ${each.found}`
      return { ...each, found, details: { ...each.details, partitions } }
    })
    const [{ each: first }] = ofCheck
    const more = finding(
      first.check,
      first.level,
      `${partitionsLabel([...omitted].sort((a, b) => a - b))}: Further findings of this kind.`,
      first.remedy,
    )
    return omitted.size === 0 ? merged : [...merged, more]
  })
}
