import pg from 'pg'
import { describe, expect, it } from 'vitest'
import { newDatabase } from '../../../../test/support/shared-servers.ts'
import { serverMissing } from '../../../../test/support/dev-servers/servers.ts'
import { postgresQueue } from './engine.ts'

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`appends on PostgreSQL${missing === null ? '' : ` (${missing})`}`, () => {
  it('scale linearly, because the query plan does not compare every message with every other message', async () => {
    const url = await newDatabase('postgres')
    const engine = postgresQueue({ url })
    const client = new pg.Client(url)
    try {
      await engine.declare({ name: 'plans', partitions: 2, groups: ['g'], messagesMax: 10_000 })
      await client.connect()
      const plans: string[] = []
      client.on('notice', ({ message }) => plans.push(message ?? ''))
      await client.query(
        "load 'auto_explain'; set auto_explain.log_min_duration = 0; set auto_explain.log_nested_statements = on; set auto_explain.log_analyze = on; set auto_explain.log_level = notice",
      )
      const messages = Array.from({ length: 500 }, (_, n) => ({ p: n % 2, i: `id-${n}`, k: 'k', h: '{}', b: '{}', t: 1, a: null }))
      const { rows } = await client.query('select state from headrace_queue_append(1, $1, $2)', [[0, 1], JSON.stringify(messages)])
      expect(rows).toHaveLength(500)
      const plan = plans.find((each) => each.includes('json_to_recordset'))
      expect(plan).toContain('rows=500')
      // Count the rows that each plan node read and then discarded. Comparing all pairs of the 500 messages would discard about
      // 250,000 rows.
      const removed = [...(plan ?? '').matchAll(/Rows Removed by (?:Join )?Filter: (\d+)/g)].map(([, count]) => Number(count))
      expect(Math.max(0, ...removed)).toBeLessThanOrEqual(500)
    } finally {
      await client.end()
      await engine.close()
    }
  })
})
