import { describe, it } from 'vitest'
import { lockConformance } from '../../../../test/support/lock/lock-conformance.ts'
import { memoryLocks } from './engine.ts'
import { MemoryLockStore } from './store.ts'

const store = new MemoryLockStore()

lockConformance({ describe, it }, 'memory', {
  open: async (options) => memoryLocks({ store, ...options }),
  crash: (engine) => engine.close(),
})
