/** Writes into a file what the simulated servers of one history are asked, and what they answer. */
import '../files/driver.ts'
import { writeFileSync } from 'node:fs'
import type { ComponentName } from '../components.ts'
import type { Layout } from '../databases.ts'
import { installSimulatedGlobals } from '../globals.ts'
import type { SessionEvent } from '../postgres/session-event.ts'

for (const module of ['pg', '../../../dist/home/postgres/cluster.js', '../../../dist/home/postgres/start.js']) await import(module)
const [file = '', seed, layout, component] = process.argv.slice(2)
installSimulatedGlobals()
const { history } = await import('../history.ts')

/** A real server is not killed, and has room. */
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
  onSessionEvent: (each) => events.push(each),
})
writeFileSync(file, JSON.stringify({ events, violations }))
process.exit(0)
