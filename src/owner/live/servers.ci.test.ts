import { testLiveQueries } from '../../../test/support/owner/live/conformance.ts'

testLiveQueries('postgres')
testLiveQueries('mariadb')
