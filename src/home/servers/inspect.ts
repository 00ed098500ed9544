/** Lists an app's batches in doubt for the admin routes: the committed batches that a database server has not confirmed yet. */
import type { AttentionItem, AttentionSource } from '../../std/attention-contract.ts'
import { refOf } from '../../std/attention-sources.ts'

/** A batch that has waited less than this is only slow. The doctor uses the same threshold. */
const waitedMsMin = 1_000

/** `unfinished` has the databases of each batch, and the `performance.now()` time since which it waits, by gid. */
export function unfinishedBatchSource(
  unfinished: ReadonlyMap<string, { readonly names: readonly string[]; readonly since: number }>,
): AttentionSource {
  return {
    kind: 'transaction',
    label: "The app's batches",
    read: async () =>
      [...unfinished].flatMap(([gid, { names, since }]) => {
        const waitedMs = performance.now() - since
        if (waitedMs < waitedMsMin) return []
        const item: AttentionItem = {
          ref: refOf('batch', gid),
          name: names.join(', '),
          id: gid,
          code: 'unfinished',
          message: `A batch of the app is committed in home, but not all of its databases have confirmed it. Bring back ${names.map((name) => `'${name}'`).join(' or ')}. The batch then finishes automatically, and its callers get their outcomes.`,
          at: Math.round(Date.now() - waitedMs),
          facts: [['Decision', 'commit']],
          payload: null,
          commandRef: null,
          actions: [],
        }
        return [{ kind: 'transaction', id: gid, advice: null, total: 1, isComplete: true, items: [item], errors: [] }]
      }),
  }
}
