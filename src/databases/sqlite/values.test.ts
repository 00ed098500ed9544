import { describe } from 'vitest'
import { valueConformance } from '../test-support/value-conformance.ts'

describe('values on SQLite', () => valueConformance('sqlite'))
