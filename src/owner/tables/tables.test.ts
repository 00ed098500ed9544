/** Commands with `tables` on SQLite, and what does not depend on the engine. */
import { describe } from 'vitest'
import { tablesOn } from './conformance.ts'

describe('on SQLite', () => tablesOn('sqlite'))
