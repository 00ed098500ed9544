/** Tests the known edge cases of batching table commands on SQLite. */
import { describe } from 'vitest'
import { describeEdgeCases } from './edge-cases.ts'

describe('on sqlite', () => describeEdgeCases('sqlite'))
