/** Runs one simulation, and writes the queries and results of its simulated PostgreSQL servers to a file. */
import '../files/driver.ts'
import { writeFileSync } from 'node:fs'
import type { ComponentName } from '../components.ts'
import type { Layout } from '../databases.ts'
import { installSimulatedGlobals } from '../globals.ts'
import type { SessionEvent } from '../postgres/session-event.ts'

for (const module of [
  'pg',
  '../../../dist/home/postgres/cluster.js',
  '../../../dist/home/postgres/start.js',
  '../../../dist/home/postgres/find-home.js',
  '../../../dist/partitions/agent.js',
  '../../../dist/partitions/server-membership.js',
])
  await import(module)
const [file = '', seed, layout, component, partitions] = process.argv.slice(2)
installSimulatedGlobals()
const { history } = await import('../history.ts')

/** The faults that can be replayed. They exclude server crashes and full disks, which the replay does not inflict on the real server. */
const faults = [
  'killOwner',
  'killNode',
  'stopNode',
  'stopOwner',
  'powerOff',
  'cutFromHome',
  'cutFromNodes',
  'restart',
  'upgrade',
  'drain',
  'killProgram',
  'stopProgram',
]
const events: SessionEvent[] = []
const { violations } = await history({
  seed: Number(seed),
  seconds: 15,
  faults,
  databases: [layout as Layout],
  components: [component as ComponentName],
  partitioning: Number(partitions) > 1 ? { count: Number(partitions), hasShards: false } : undefined,
  onSessionEvent: (each) => events.push(each),
})
writeFileSync(file, JSON.stringify({ events, violations }))
process.exit(0)
