import { testLiveQueries } from './test-support/conformance.ts'

testLiveQueries('postgres')
testLiveQueries('mariadb')
