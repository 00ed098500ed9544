import { testLiveProperty } from './property.ts'

testLiveProperty('sqlite', 1, 'test/watch/live/property.test', ['case-insensitive keys', 'cascades', 'triggers', 'lists of numbers'])
