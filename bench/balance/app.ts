/**
 * An app that commits far fewer commands per second than an edge can serve. A load generator on the same machine can
 * therefore send several times the app's capacity. Each batch pauses, as if it waited for a distant database. If
 * BENCH_TENANTS is set, clients name their tenant in the `x-tenant` header.
 */
import { setTimeout as pause } from 'node:timers/promises'
import { accept, command, defineApp } from 'headrace'
import { z } from 'zod'

const batchMs = 20

const write = command('row.write', {
  input: z.object({ row: z.int() }),
  key: ({ row }) => row,
  load: () => null,
  decide: () => accept(),
  save: () => pause(batchMs),
})

/** A command with a rate limit of one per day, so every request after the first is refused. */
const rare = command('row.rare', {
  input: z.looseObject({}),
  key: () => 'rare',
  rates: { tenant: { commands: 1, seconds: 86_400 } },
  run: () => accept(),
})

export default defineApp({
  name: 'balance',
  commands: [write, rare],
  batchCommandsMax: 32,
  ...(process.env['BENCH_TENANTS'] === undefined
    ? {}
    : { identify: { headers: ['x-tenant'], check: ({ headers }) => ({ tenant: headers['x-tenant'] ?? 'nobody' }) } }),
})
