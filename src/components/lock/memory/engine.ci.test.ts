import { describe, it } from 'vitest'
import { lockConformance } from '../../../deprecated/testing/lock-conformance.ts'
import { MemoryLockStore, memoryLocks } from './engine.ts'

const store = new MemoryLockStore()

lockConformance({ describe, it }, 'memory', {
  open: async (options) => memoryLocks({ store, ...options }),
  crash: (engine) => engine.close(),
})
