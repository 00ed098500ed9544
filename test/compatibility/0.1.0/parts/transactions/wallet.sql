/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_branch` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `participant` varchar(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `ending` varchar(9) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `session` bigint(20) unsigned NOT NULL,
  `at` timestamp(3) NOT NULL DEFAULT current_timestamp(3),
  PRIMARY KEY (`gid`,`participant`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_branch` VALUES ('r81a1c7f_n_7jgxafbna_655ub2_2','wallet','committed',6,'2026-12-25 21:44:29.161');
INSERT INTO `headrace_branch` VALUES ('refused','wallet','aborted',0,'2026-12-25 21:44:29.165');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_decision` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `verdict` varchar(6) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `participants` text NOT NULL,
  `decided_at` bigint(20) NOT NULL,
  PRIMARY KEY (`gid`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_decision` VALUES ('r81a1c7f_n_7jgxafbna_655ub2_2','commit','[\"wallet\",\"stock\"]',1798235069161);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_meta` (
  `name` varchar(32) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `value` varchar(64) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  PRIMARY KEY (`name`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_meta` VALUES ('version','1');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `headrace_partition` (
  `deployment` varbinary(255) NOT NULL,
  `partition` int(10) unsigned NOT NULL,
  `epoch` bigint(20) unsigned NOT NULL,
  PRIMARY KEY (`deployment`,`partition`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `headrace_partition` VALUES (0x72383161316337662F77616C6C6574,0,7);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `sale` (
  `gid` varchar(60) NOT NULL,
  PRIMARY KEY (`gid`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `sale` VALUES ('r81a1c7f_n_7jgxafbna_655ub2_2');
