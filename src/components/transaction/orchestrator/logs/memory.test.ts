import { describe, it } from 'vitest'
import { sagaLogConformance } from '../../../../../test/support/transaction/saga-log-conformance.ts'
import { MemorySagaStore, memorySagaLog } from './memory.ts'

const store = new MemorySagaStore()
sagaLogConformance({ describe, it }, 'memory', { open: async () => memorySagaLog({ store }) })
