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
INSERT INTO `headrace_branch` VALUES ('barrier','runs','committed',5,'2026-12-25 21:54:50.150');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_1','runs','committed',5,'2026-12-25 21:54:50.171');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_10','runs','committed',6,'2026-12-25 21:54:50.982');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_11','runs','committed',6,'2026-12-25 21:54:50.986');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_12','runs','committed',6,'2026-12-25 21:54:50.994');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_13','runs','committed',6,'2026-12-25 21:54:51.000');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_14','runs','committed',6,'2026-12-25 21:54:51.004');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_2','runs','committed',6,'2026-12-25 21:54:50.163');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_3','runs','committed',6,'2026-12-25 21:54:50.183');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_4','runs','committed',6,'2026-12-25 21:54:50.187');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_5','runs','committed',6,'2026-12-25 21:54:50.190');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_6','runs','committed',6,'2026-12-25 21:54:50.195');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_7','runs','committed',6,'2026-12-25 21:54:50.198');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_8','runs','committed',6,'2026-12-25 21:54:50.200');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_9','runs','committed',6,'2026-12-25 21:54:50.205');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_a','runs','committed',6,'2026-12-25 21:54:50.211');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_b','runs','committed',6,'2026-12-25 21:54:50.213');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_c','runs','committed',6,'2026-12-25 21:54:50.216');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_d','runs','committed',6,'2026-12-25 21:54:50.218');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_e','runs','committed',6,'2026-12-25 21:54:50.516');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_f','runs','committed',6,'2026-12-25 21:54:50.521');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_g','runs','committed',6,'2026-12-25 21:54:50.525');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_h','runs','committed',6,'2026-12-25 21:54:50.538');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_i','runs','committed',6,'2026-12-25 21:54:50.544');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_j','runs','committed',6,'2026-12-25 21:54:50.554');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_k','runs','committed',6,'2026-12-25 21:54:50.566');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_l','runs','committed',6,'2026-12-25 21:54:50.577');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_m','runs','committed',6,'2026-12-25 21:54:50.584');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_n','runs','committed',6,'2026-12-25 21:54:50.587');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_o','runs','committed',6,'2026-12-25 21:54:50.598');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_p','runs','committed',6,'2026-12-25 21:54:50.602');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_q','runs','committed',6,'2026-12-25 21:54:50.900');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_r','runs','committed',6,'2026-12-25 21:54:50.913');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_s','runs','committed',6,'2026-12-25 21:54:50.938');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_t','runs','committed',6,'2026-12-25 21:54:50.948');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_u','runs','committed',6,'2026-12-25 21:54:50.952');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_v','runs','committed',6,'2026-12-25 21:54:50.955');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_w','runs','committed',6,'2026-12-25 21:54:50.961');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_x','runs','committed',6,'2026-12-25 21:54:50.965');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_y','runs','committed',6,'2026-12-25 21:54:50.969');
INSERT INTO `headrace_branch` VALUES ('sagalog_cc2856e7560ad7c7_z','runs','committed',6,'2026-12-25 21:54:50.975');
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
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_barrier` (
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `branch` varchar(40) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `operation` varchar(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `by_operation` varchar(16) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `answer` longtext DEFAULT NULL,
  `at` bigint(20) NOT NULL,
  PRIMARY KEY (`gid`,`branch`,`operation`),
  KEY `saga_barrier_at` (`at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_barrier` VALUES ('cancelled','book','cancel','cancel',NULL,1798235690144);
INSERT INTO `saga_barrier` VALUES ('cancelled','book','try','cancel',NULL,1798235690143);
INSERT INTO `saga_barrier` VALUES ('tried','book','try','try','\"seat 7\"',1798235690139);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_owner` (
  `owner` varchar(100) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `beats` bigint(20) NOT NULL,
  PRIMARY KEY (`owner`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_owner` VALUES ('vm:23058:ed8d9e720a39',1);
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_record` (
  `id` varchar(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `seq` bigint(20) NOT NULL,
  `body` longtext NOT NULL,
  PRIMARY KEY (`id`,`seq`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_record` VALUES ('saga-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-done',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-done',4,'{\"kind\":\"done\",\"branch\":\"send\",\"operation\":\"do\",\"result\":\"sent\"}');
INSERT INTO `saga_record` VALUES ('saga-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-middle',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('saga-parked',3,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('saga-parked',4,'{\"kind\":\"call\",\"branch\":\"send\",\"operation\":\"do\",\"attempt\":2}');
INSERT INTO `saga_record` VALUES ('saga-parked',5,'{\"kind\":\"parked\",\"error\":{\"branch\":\"send\",\"operation\":\"do\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('tcc-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-done',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-done',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-done',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"confirm\",\"result\":\"sent\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-middle',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"try\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"try\",\"result\":\"seat 7\"}');
INSERT INTO `saga_record` VALUES ('tcc-parked',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('tcc-parked',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('tcc-parked',5,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"confirm\",\"attempt\":2}');
INSERT INTO `saga_record` VALUES ('tcc-parked',6,'{\"kind\":\"parked\",\"error\":{\"branch\":\"book\",\"operation\":\"confirm\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
INSERT INTO `saga_record` VALUES ('three-done',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-done',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-done',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-done',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-done',7,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"do-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-middle',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-middle',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-middle',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-middle',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',1,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"can-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',2,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"can-commit\"}');
INSERT INTO `saga_record` VALUES ('three-parked',3,'{\"kind\":\"decided\",\"decision\":\"forward\"}');
INSERT INTO `saga_record` VALUES ('three-parked',4,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"pre-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',5,'{\"kind\":\"done\",\"branch\":\"book\",\"operation\":\"pre-commit\"}');
INSERT INTO `saga_record` VALUES ('three-parked',6,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":1}');
INSERT INTO `saga_record` VALUES ('three-parked',7,'{\"kind\":\"call\",\"branch\":\"book\",\"operation\":\"do-commit\",\"attempt\":2}');
INSERT INTO `saga_record` VALUES ('three-parked',8,'{\"kind\":\"parked\",\"error\":{\"branch\":\"book\",\"operation\":\"do-commit\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}}');
/*!40101 SET @saved_cs_client     = @@character_set_client */;
/*!40101 SET character_set_client = utf8mb4 */;
CREATE TABLE `saga_run` (
  `id` varchar(128) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `name` varchar(81) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `gid` varchar(60) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `input` longtext NOT NULL,
  `status` varchar(9) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `owner` varchar(100) CHARACTER SET ascii COLLATE ascii_bin NOT NULL,
  `epoch` bigint(20) NOT NULL,
  `records` bigint(20) NOT NULL,
  `error` longtext DEFAULT NULL,
  `started_at` bigint(20) NOT NULL,
  `changed_at` bigint(20) NOT NULL,
  PRIMARY KEY (`id`),
  KEY `saga_run_open` (`status`,`owner`,`changed_at`)
) ENGINE=InnoDB DEFAULT CHARSET=utf8mb4 COLLATE=utf8mb4_general_ci;
/*!40101 SET character_set_client = @saved_cs_client */;
INSERT INTO `saga_run` VALUES ('saga-done','saga/saga','shop_f6b1f542ce27b65a34734097d678d36e','{\"state\":\"done\"}','completed','',1,4,NULL,1798235690156,1798235690188);
INSERT INTO `saga_run` VALUES ('saga-middle','saga/saga','shop_8d1d0896d357295e844ae9bb5568b0a2','{\"state\":\"middle\"}','running','vm:23058:ed8d9e720a39',1,3,NULL,1798235690212,1798235690216);
INSERT INTO `saga_run` VALUES ('saga-parked','saga/saga','shop_4be001b6a186b47fed31bd0f9d4a8d0c','{\"state\":\"parked\"}','parked','',1,5,'{\"branch\":\"send\",\"operation\":\"do\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1798235690192,1798235690206);
INSERT INTO `saga_run` VALUES ('tcc-done','tcc/tcc','shop_be9d014744788d5cc10e4c29c71a441b','{\"state\":\"done\"}','completed','',1,5,NULL,1798235690514,1798235690534);
INSERT INTO `saga_run` VALUES ('tcc-middle','tcc/tcc','shop_77ec268e205abcd2343e76c96d4e4983','{\"state\":\"middle\"}','running','vm:23058:ed8d9e720a39',1,4,NULL,1798235690585,1798235690599);
INSERT INTO `saga_run` VALUES ('tcc-parked','tcc/tcc','shop_90794d4d3c3b564c01b29eb46bfa3151','{\"state\":\"parked\"}','parked','',1,6,'{\"branch\":\"book\",\"operation\":\"confirm\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1798235690543,1798235690579);
INSERT INTO `saga_run` VALUES ('three-done','three-phase/three','shop_02bbc6c0e0be37e29608f9b839c9b48b','{\"state\":\"done\"}','completed','',1,7,NULL,1798235690896,1798235690949);
INSERT INTO `saga_run` VALUES ('three-middle','three-phase/three','shop_59454d84779c82eec341c0e7bfde7223','{\"state\":\"middle\"}','running','vm:23058:ed8d9e720a39',1,6,NULL,1798235690983,1798235691002);
INSERT INTO `saga_run` VALUES ('three-parked','three-phase/three','shop_6e328a9838f0dfe0b8c50d85eb5357fc','{\"state\":\"parked\"}','parked','',1,8,'{\"branch\":\"book\",\"operation\":\"do-commit\",\"code\":\"saga-failed\",\"message\":\"out of paper\"}',1798235690954,1798235690976);
