import { describe, expect, it } from 'vitest'
import { z } from 'zod'
import { rocketmqLog } from '../components/log/rocketmq/engine.ts'
import { mysql } from '../databases/mysql/database.ts'
import { postgres } from '../databases/postgres/database.ts'
import { sqlite } from '../databases/sqlite/database.ts'
import { accept, command, query } from '../entries/index.ts'
import { postgresQueue } from '../components/queue/postgres/engine.ts'
import type { Handles } from './command.ts'
import { type AppDefinition, checkedDefinition } from './definition.ts'

const [a, b] = ['postgres://user:secret@db/a', 'postgres://user:secret@db/b']
const write = (databases: Handles, partitionBy?: string) =>
  command('write', { input: z.object({}), key: () => 'k', partitionBy, databases, run: () => accept() })
const read = (databases: Handles) => query('read', { input: z.object({}), databases, load: () => null })
const define = (databases: Handles, options: Partial<AppDefinition> = {}) =>
  checkedDefinition({ name: 'shop', commands: [write(databases, 'shop')], partitions: 2, ...options }, {})

describe('an app with partitions', () => {
  it("gives its partitionBy to the commands and queries that have none, and leaves the user's objects unchanged", () => {
    const own = write({})
    const { commands, queries } = define({}, { commands: [own], queries: [read({})], partitionBy: 'tenant' })
    expect([commands.get('write')?.options.partitionBy, queries.get('read')?.definition.partitionBy]).toEqual(['tenant', 'tenant'])
    expect(own.options.partitionBy).toBeUndefined()
    expect(define({}, { partitionBy: 'tenant' }).commands.get('write')?.options.partitionBy).toBe('shop')
  })

  it('has one partition for each shard, and shows no password', () => {
    const shop = postgres('shop', { urls: [a, b, 'postgres://db/c'] })
    expect(define({ shop }, { partitions: undefined }).partitions).toBe(3)
    expect(JSON.stringify(shop)).not.toContain('secret')
  })

  it('needs no partitionBy for a query on shared tables', () => {
    const shop = postgres('shop', { url: a })
    expect(define({ shop }, { queries: [read({ shop })] }).partitions).toBe(2)
  })

  const file = sqlite('shop')
  const other = command('other', { input: z.object({}), key: () => 'k', run: () => accept() })
  const rare = command('rare', {
    input: z.object({}),
    key: () => 'k',
    partitionBy: 'tenant',
    performOptions: { rate: { calls: 1, seconds: 1 } },
    perform: () => null,
    run: () => accept(),
  })
  it.each<[string, () => unknown, RegExp]>([
    ['several databases', () => define({ file, wallet: postgres('wallet', { url: a }) }), /several databases \(shop, wallet\)/],
    ['MySQL', () => define({ shop: mysql('shop', { url: 'mysql://db/a' }) }), /need PostgreSQL or SQLite/],
    ['a queue in front', () => define({ file }, { queue: postgresQueue({ url: b }) }), /not from postgres. Remove queue/],
    ['a log without positions', () => define({ file }, { queue: rocketmqLog({ url: 'rocketmq://proxy:8081' }) }), /not from rocketmq/],
    ['a command without a rule', () => define({}, { commands: [write({}, 'shop'), other] }), /command 'other' has no partitionBy/],
    ['a query that selects no file', () => define({ file }, { queries: [read({ file })] }), /query 'read' has no partitionBy/],
    ['a function as the rule', () => define({}, { partitionBy: (() => 'a') as never }), /must be 'tenant', or the name/],
    ['a rate that cannot be shared', () => define({}, { commands: [rare] }), /each of the 2 partitions at least one call/],
    ['too many partitions', () => define({}, { partitions: 257 }), /partitions must be .* 1 to 256/],
    [
      'another count than the shards',
      () => define({ shop: postgres('shop', { urls: [a, b] }) }, { partitions: 4 }),
      /leave partitions out/,
    ],
    ['one shard twice', () => postgres('shop', { urls: [a, b, a] }), /same database twice, at index 0 and 2/],
    ['url together with urls', () => postgres('shop', { url: a, urls: [a, b] }), /only one of the three/],
    ['urls as one string', () => postgres('shop', { urls: `${a},${b}` as never }), /must be a list/],
  ])('is refused with the remedy if it has %s', (_, build, message) => expect(build).toThrow(message))
})

it.each([1, 2, 512])(
  'partitions: %i without any partitionBy is refused, and the error names the option of the command queue',
  (partitions) => {
    const message = expect.stringMatching(/^partitions needs partitionBy.* use queuePartitions/)
    expect(() => define({}, { commands: [write({})], partitions })).toThrow(expect.objectContaining({ code: 'option-invalid', message }))
  },
)
