/** The known traps of batching, on SQLite. */
import { describe } from 'vitest'
import { trapsOn } from './edge-cases.ts'

describe('on sqlite', () => trapsOn('sqlite'))
