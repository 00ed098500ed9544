/** Runs the scenarios of the differential test that detect the planted faults (deliberate bugs) in the batching of table commands. */
import { describeFaults, tableFaults } from './planted.ts'

describeFaults(tableFaults)
