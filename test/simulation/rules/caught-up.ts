/**
 * Checks that home decides a batch for a database only after that database has committed the previous batch, whichever
 * owner decided that one. Otherwise a handler could have read stale rows. Row locks hide most of these reads from the
 * other rules.
 */
import type { MakeRule } from './rule.ts'

export const caughtUp: MakeRule = (violated) => {
  /** For each database, the gid of the decided batch that it has not committed yet. */
  const behind = new Map<unknown, unknown>()
  return {
    committed({ changes }) {
      for (const marker of changes.get('headrace_branch')?.values() ?? [])
        if (marker !== null && behind.get(marker['participant']) === marker['gid']) behind.delete(marker['participant'])
      for (const decision of changes.get('headrace_decision')?.values() ?? []) {
        if (decision?.['verdict'] !== 'commit') continue
        for (const database of JSON.parse(String(decision['participants'])) as string[]) {
          if (behind.has(database)) violated(`${decision['gid']} was decided before '${database}' had committed ${behind.get(database)}`)
          behind.set(database, decision['gid'])
        }
      }
    },
    lost: () => behind.clear(),
  }
}
