/** Checks on SQLite that batched table commands have the same results as single statements. */
import { describe } from 'vitest'
import { differentialOn } from './differential.ts'
import { repeatCount } from '../support/tiers.ts'

describe('on sqlite a batch has the same results as single statements', () =>
  differentialOn('sqlite', repeatCount({ some: 2, all: 3 }), 'test/tables/differential.ci', {
    listSeeds: repeatCount({ some: 6, all: 12 }),
  }))
