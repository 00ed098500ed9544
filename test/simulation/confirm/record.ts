/** Writes into a file what the simulated servers of one history are asked, and what they answer. */
import '../files/driver.ts'
import { writeFileSync } from 'node:fs'
import type { BesideName } from '../components.ts'
import type { Layout } from '../databases.ts'
import { takeOver } from '../globals.ts'
import type { Heard } from '../postgres/received.ts'

for (const module of ['pg', '../../../dist/home/postgres/cluster.js', '../../../dist/home/postgres/start.js']) await import(module)
const [file = '', seed, layout, beside] = process.argv.slice(2)
takeOver()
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
const heard: Heard[] = []
const { violations } = await history({
  seed: Number(seed),
  seconds: 15,
  faults,
  databases: [layout as Layout],
  beside: [beside as BesideName],
  heard: (each) => heard.push(each),
})
writeFileSync(file, JSON.stringify({ heard, violations }))
process.exit(0)
