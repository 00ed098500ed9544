import { describe, it } from 'vitest'
import { because } from '../../../test/crash/disk.ts'
import { serverMissing } from '../../testing/servers/index.ts'
import { homeConformance } from '../conformance.ts'
import { newStore } from './database-harness.ts'

const missing = serverMissing('postgres')

describe.skipIf(missing !== null)(`home in PostgreSQL${because(missing)}`, () => {
  // Each case has its own database, and mostly waits for the server.
  homeConformance({ describe, it: it.concurrent }, 'one PostgreSQL database', { databases: ['left'], create: () => newStore() })
})
