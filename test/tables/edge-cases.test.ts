/** The known traps of batching, on SQLite. */
import { describe } from 'vitest'
import { describeEdgeCases } from './edge-cases.ts'

describe('on sqlite', () => describeEdgeCases('sqlite'))
