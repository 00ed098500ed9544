/** The known traps of batching, on SQLite. */
import { describe } from 'vitest'
import { trapsOn } from './traps.ts'

describe('on sqlite', () => trapsOn('sqlite'))
