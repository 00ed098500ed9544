/** The differential test of `tables` on SQLite. */
import { describe } from 'vitest'
import { differentialOn } from './differential.ts'

describe('on sqlite a batch gives the same results as single statements', () =>
  differentialOn('sqlite', 5, 'test/tables/differential.test'))
