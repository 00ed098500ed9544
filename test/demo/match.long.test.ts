import { playOn } from './matches.ts'
import { places } from './nodes.ts'

playOn(...places)
